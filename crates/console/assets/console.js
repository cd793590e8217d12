// Loads the page again every few seconds, replaces its live part, and shows how old that is. Everything else works
// without this script.
const REFRESH_MS = 5000;
// From this age on, the page hides its verdicts.
const STALE_MS = 10000;
const live = document.getElementById("live");
const FOCUSABLE = "a, button, summary, [tabindex]";
let loadedAt = Date.now();
let isLoading = false;
let triedAt = loadedAt;

// Keeps the focus, the open details and the scrolled tables where they were.
function replace(content) {
  const all = (selector) => [...live.querySelectorAll(selector)];
  const focused = all(FOCUSABLE).indexOf(document.activeElement);
  const opened = all("details").map((details) => details.open);
  const scrolled = all("[tabindex]").map((region) => region.scrollLeft);
  live.innerHTML = content;
  all("details").forEach((details, index) => (details.open = opened[index] ?? false));
  all("[tabindex]").forEach((region, index) => (region.scrollLeft = scrolled[index] ?? 0));
  all(FOCUSABLE)[focused]?.focus({ preventScroll: true });
}

async function load() {
  const beganAt = (triedAt = Date.now());
  isLoading = true;
  try {
    const response = await fetch(location, { signal: AbortSignal.timeout(STALE_MS) });
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    const content = page.getElementById("live").innerHTML;
    if (content !== live.innerHTML) replace(content);
    loadedAt = beganAt;
  } catch {
    // The age shows the failure.
  }
  isLoading = false;
  showAge();
}

function showAge() {
  const ageMs = Date.now() - loadedAt;
  live.classList.toggle("stale", ageMs >= STALE_MS);
  document.getElementById("stale").hidden = ageMs < STALE_MS;
  document.getElementById("age").textContent = `As of ${Math.round(ageMs / 1000)} s ago`;
}

function tick() {
  showAge();
  if (!document.hidden && !isLoading && Date.now() - triedAt >= REFRESH_MS) load();
}

if (live) {
  tick();
  setInterval(tick, 500);
  document.addEventListener("visibilitychange", tick);
}
