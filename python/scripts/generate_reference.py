"""Generates `docs/reference/python.md` from the docstrings. A test fails if the page is out of date."""

from __future__ import annotations

import inspect
import re
import textwrap
from collections.abc import Iterator
from pathlib import Path

import granary_client as granary
from granary_client import errors, frames

PAGE = Path(__file__).resolve().parents[2] / "docs" / "reference" / "python.md"

INTRODUCTION = """# Python

`granary_client` is the Python client. Begin with its [first page](../../python/README.md). This reference is generated
from the docstrings by `python/scripts/generate_reference.py`.

"""

CLASSES = [
    granary.Credentials,
    granary.Store,
    granary.FeatureGroup,
    granary.FeatureQuery,
    granary.FeatureMatrix,
    granary.TrainingMatrix,
    granary.Table,
    granary.Job,
    granary.PutResult,
    granary.RefusedRow,
    granary.LoadResult,
    granary.EarlierLoad,
    granary.PurgeReceipt,
    granary.DeletedFeatureGroup,
    granary.BackupStatus,
    granary.DataLoss,
    granary.Profile,
    granary.FeatureProfile,
    granary.Distribution,
    granary.Drift,
    granary.ServedFreshness,
    granary.ExpectationResult,
    granary.SkewReport,
    granary.Skew,
    granary.Subscription,
    granary.Changes,
    granary.ServiceVersion,
    granary.FeatureService,
    granary.ServiceFeature,
    granary.Definitions,
    granary.FeatureView,
    granary.ViewStatus,
    granary.ViewVerification,
    granary.ViewVersion,
    granary.ViewRuns,
    granary.ViewRun,
    granary.Source,
    granary.SourceStatus,
    granary.SourcePartition,
    granary.ReplayResult,
    granary.Plan,
    granary.Change,
    granary.LineageNode,
    granary.SavedTrainingSet,
    granary.FeatureGroupDefinition,
    granary.Feature,
    granary.OfflineStatus,
    granary.ExternalFile,
    granary.Session,
    granary.Access,
    granary.AccessKey,
    granary.Identity,
    granary.Policy,
    granary.Decision,
    granary.Quotas,
    granary.Quota,
    granary.Usage,
    granary.Schema,
    granary.DevStore,
    granary.AsyncStore,
    granary.AsyncFeatureGroup,
    granary.AsyncFeatureQuery,
]


def page() -> str:
    parts = [INTRODUCTION, *function(granary.connect, "## "), *function(granary.dev, "## ")]
    parts += function(granary.init, "## ")
    for kind in CLASSES:
        parts += documented_class(kind)
    parts += ["## Errors\n\n", *(item(text) + "\n" for text in documented_errors()), "\n"]
    warnings = [getattr(granary, name) for name in granary.__all__ if name.endswith("Warning")]
    parts += ["## Warnings\n\n", *(item(f"`{it.__name__}`: {inspect.getdoc(it)}") + "\n" for it in warnings), "\n"]
    parts += ["## Columns of frames\n\n", markdown(inspect.getdoc(frames) or "")]
    return re.sub(r"\n{3,}", "\n\n", "".join(parts)).rstrip() + "\n"


def documented_class(kind: type) -> Iterator[str]:
    yield f"## {kind.__name__}\n\n{markdown(inspect.getdoc(kind) or '')}\n\n"
    parts = [kind, *(base for base in kind.__bases__ if base not in CLASSES)]
    for name, member in (member for part in parts for member in vars(part).items()):
        if name.startswith("_"):
            continue
        if isinstance(member, property):
            yield f"### {kind.__name__}.{name}\n\n{markdown(inspect.getdoc(member) or '')}\n\n"
        elif inspect.isfunction(member):
            yield from function(member, f"### {kind.__name__}.")


def function(of: object, heading: str) -> Iterator[str]:
    assert inspect.isfunction(of)
    signature = inspect.signature(of)
    parameters = [parameter for name, parameter in signature.parameters.items() if name != "self"]
    # Annotations are texts and shown in quotes.
    shown = re.sub(r"(: |-> )'([^']+)'", r"\1\2", str(signature.replace(parameters=parameters)))
    keyword = "async def" if inspect.iscoroutinefunction(of) else "def"
    code = f"{keyword} {of.__name__}{shown}"
    if len(code) > 100:
        arguments, _, result = shown[1:].rpartition(") -> ")
        lines = "".join(f"    {argument},\n" for argument in split_arguments(arguments))
        code = f"{keyword} {of.__name__}(\n{lines}) -> {result}"
    yield f"{heading}{of.__name__}\n\n```python\n{code}\n```\n\n{markdown(inspect.getdoc(of) or '')}\n\n"


def split_arguments(text: str) -> list[str]:
    """Splits at the commas that are outside of brackets."""
    return re.split(r", (?![^\[]*\])", text)


def item(text: str) -> str:
    """An item of a list, in lines of at most 120 characters."""
    return textwrap.fill(
        f"- {' '.join(text.split())}", 120, subsequent_indent="  ", break_long_words=False, break_on_hyphens=False
    )


def documented_errors() -> Iterator[str]:
    for name, member in vars(errors).items():
        if inspect.isclass(member) and issubclass(member, errors.GranaryError):
            summary = (inspect.getdoc(member) or "").partition("\n\n")[0]
            yield f"`{name}`: {summary}"


def markdown(docstring: str) -> str:
    """Turns the sections of a docstring (Args, Returns, …) into lists."""
    sections = re.split(r"^(Args|Returns|Raises|Attributes):\n", docstring, flags=re.MULTILINE)
    text = sections[0].strip()
    for title, content in zip(sections[1::2], sections[2::2], strict=True):
        content = textwrap.dedent(content).strip()
        if title == "Returns":
            content = textwrap.fill(" ".join(content.split()), 120, break_long_words=False, break_on_hyphens=False)
        else:
            items = re.split(r"^(\w+): ", content, flags=re.MULTILINE)[1:]
            pairs = zip(items[::2], items[1::2], strict=True)
            content = "\n".join(item(f"`{name}`: {about}") for name, about in pairs)
        text += f"\n\n**{title}**\n\n{content}"
    return text


if __name__ == "__main__":
    PAGE.write_text(page())
