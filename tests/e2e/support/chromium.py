"""Debian's Chromium, and a visitor of the console."""

import contextlib
import shutil

import pytest
from playwright.sync_api import sync_playwright


@pytest.fixture(scope="module")
def browser():
    with sync_playwright() as playwright:
        arguments = ["--no-sandbox", "--no-proxy-server", "--host-resolver-rules=MAP *.example 127.0.0.1"]
        yield playwright.chromium.launch(executable_path=shutil.which("chromium"), args=arguments)


@contextlib.contextmanager
def visitor(browser, cluster, identity, **options):
    """A page whose visitor has signed in. Fails for an error in the browser's console, or a request to another host."""
    with browser.new_context(base_url=cluster.console, **options) as context:
        page, mistakes = context.new_page(), []
        page.set_default_timeout(90_000)
        page.goto("")
        sign_in(page, identity)
        # Chromium also logs the status of an error page.
        page.on("console", lambda it: it.location["url"] == page.url and "status of 4" in it.text or mistakes.append(it))
        page.on("pageerror", lambda error: mistakes.append(error))
        page.on("request", lambda request: request.url.startswith(cluster.console[:-1]) or mistakes.append(request.url))
        yield page
        assert not mistakes


def sign_in(page, identity):
    if identity.token:
        page.get_by_label("Token").fill(identity.token)
    else:
        page.get_by_label("Access key id").fill(identity.key[0])
        page.get_by_label("Secret").fill(identity.key[1])
    with page.expect_navigation():
        page.keyboard.press("Enter")
