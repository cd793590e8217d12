// Loads the page again every few seconds, and replaces its live part. Everything else works without this script.
const REFRESH_MS = 5000;
const live = document.getElementById("live");

async function refresh() {
  const isInUse = live.contains(document.activeElement) || !getSelection().isCollapsed || live.querySelector("details[open]");
  if (!document.hidden && !isInUse) {
    const notice = document.getElementById("stale");
    try {
      const response = await fetch(location, { signal: AbortSignal.timeout(2 * REFRESH_MS) });
      const page = new DOMParser().parseFromString(await response.text(), "text/html");
      const content = page.getElementById("live").innerHTML;
      if (content !== live.innerHTML) live.innerHTML = content;
      notice.hidden = true;
    } catch {
      notice.hidden = false;
    }
  }
  setTimeout(refresh, REFRESH_MS);
}

if (live) setTimeout(refresh, REFRESH_MS);
