"""HTML for notebooks. All texts are escaped, all sizes are bounded, and nothing here calls the server.

The tables set no colours, so that they follow the light or dark theme of the notebook.
"""

from __future__ import annotations

import datetime as dt
from collections.abc import Iterable, Mapping, Sequence
from html import escape
from itertools import islice
from typing import Any, TypeVar

T = TypeVar("T")

#: The most rows of data, the most rows of other tables, and the most columns, characters and elements of a list.
DATA_ROWS, MAX_ROWS, MAX_COLUMNS, MAX_CHARACTERS, MAX_ELEMENTS = 10, 40, 20, 160, 6
#: The most characters of a value that `print` shows.
MAX_PRINTED = 40


class Card:
    """A result that a notebook shows as a table of its attributes."""

    def _repr_html_(self) -> str:
        return heading(type(self).__name__) + facts(vars(self))


class Listing(list[T]):
    """A list that a notebook shows as a table, with a column for each of the named attributes of the elements."""

    def __init__(self, elements: Iterable[T], *attributes: str) -> None:
        super().__init__(elements)
        self._attributes = attributes

    def _repr_html_(self) -> str:
        rows = ([getattr(element, name) for name in self._attributes] for element in self)
        return table(self._attributes, rows, len(self))


def heading(title: str, note: str = "") -> str:
    """A line with a bold title."""
    return f'<p><b>{_escaped(title)}</b> <span style="opacity: 0.7">{_escaped(note)}</span></p>'


def facts(values: Mapping[str, Any]) -> str:
    """A row for each name and value. Leaves out the values that are None or empty."""
    rows = (_cell("th", name) + _cell("td", text) for name, value in values.items() if (text := _text(value)))
    return "<table><tbody>" + "".join(f"<tr>{row}</tr>" for row in rows) + "</tbody></table>"


def table(header: Sequence[str], rows: Iterable[Sequence[Any]], total_rows: int) -> str:
    """The first rows and columns of a table, and its whole size if something is left out."""
    shown = [_row("td", row) for row in islice(rows, MAX_ROWS)]
    html = f"<table><thead>{_row('th', header)}</thead><tbody>{''.join(shown)}</tbody></table>"
    sizes = [(len(shown), total_rows, "rows"), (MAX_COLUMNS, len(header), "columns")]
    cut = " and ".join(f"{some} of {total:,} {unit}" for some, total, unit in sizes if some < total)
    return html + (heading("", f"the first {cut}") if cut else "")


def text_table(header: Sequence[str], rows: Iterable[Sequence[Any]]) -> str:
    """The first columns of a table as aligned text, for `print`."""
    lines = [[_printable(_text(value)) for value in row[:MAX_COLUMNS]] for row in (header, *rows)]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    more = "  …" if len(header) > MAX_COLUMNS else ""
    return "\n".join(("  ".join(map(str.ljust, line, widths)) + more).rstrip() for line in lines)


def _printable(text: str) -> str:
    short = text if len(text) <= MAX_PRINTED else text[:MAX_PRINTED] + "…"
    return short if short.isprintable() else repr(short)


def records(rows: Sequence[Mapping[str, Any]]) -> str:
    """A table of dicts that have the same keys, without the columns that are empty. Nothing if there are no dicts."""
    if not rows:
        return ""
    header = [name for name in rows[0] if any(_text(row[name]) for row in rows[:MAX_ROWS])]
    return table(header, ([row[name] for name in header] for row in rows), len(rows))


def matrix(title: str, names: Sequence[str], values: Any) -> str:
    """The first rows and columns of a NumPy matrix."""
    rows = values[:DATA_ROWS, :MAX_COLUMNS].tolist()
    return heading(title, f"{values.dtype}, shape {values.shape}") + table(names, rows, len(values))


def _row(tag: str, values: Sequence[Any]) -> str:
    return "<tr>" + "".join(_cell(tag, _text(value)) for value in values[:MAX_COLUMNS]) + "</tr>"


def _cell(tag: str, text: str) -> str:
    return f'<{tag} style="text-align: left">{_escaped(text)}</{tag}>'


def _escaped(text: str) -> str:
    short = text if len(text) <= MAX_CHARACTERS else text[:MAX_CHARACTERS] + "…"
    # Jupyter would typeset what stands between two dollar signs as a formula, unless they are in separate elements.
    return escape(short).replace("$", "<span>$</span>")


def _text(value: Any) -> str:
    if isinstance(value, dt.datetime):
        # With all digits: a time that is copied into `as_of` or `revert` must select the same rows.
        return str(value).replace("+00:00", " UTC")
    if isinstance(value, dt.timedelta):
        return str(value).removesuffix(", 0:00:00")
    if isinstance(value, float):
        return f"{value:.7g}" if abs(value) < 1e6 else repr(value)
    if isinstance(value, (Mapping, list, tuple)):
        first = islice(value, MAX_ELEMENTS)
        texts = [f"{it}={_text(value[it])}" if isinstance(value, Mapping) else _text(it) for it in first]
        return ", ".join(texts) + (f", … ({len(value):,} in all)" if len(value) > MAX_ELEMENTS else "")
    return "" if value is None else str(value)
