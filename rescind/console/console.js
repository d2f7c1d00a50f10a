// Keeps the element #live up to date without a reload, which would move the focus and empty the forms.
// The server renders every page, and all of them work without this script.

const live = document.getElementById("live");
const warning = Object.assign(document.createElement("p"), { className: "notice warn outdated", ariaLive: "polite" });
const FOCUSABLE = "a, button, summary, input, select, textarea";
const TIMEOUT_MS = 30_000;

let hasInput = "hasDraft" in live.dataset;
live.addEventListener("input", () => (hasInput = true));

/** The decisions that an operator can submit without opening anything. A target includes the state that was shown. */
function listDecisions(root) {
  const forms = [...root.querySelectorAll("form.decision")].filter((form) => !form.closest("details"));
  return forms.map((form) => form.getAttribute("action")).join(" ");
}

function identify(element) {
  const context = element.closest("details")?.id ?? element.form?.getAttribute("action");
  return JSON.stringify([element.tagName, element.getAttribute("href"), element.name, element.value, context]);
}

function listTwins(identity) {
  return [...live.querySelectorAll(FOCUSABLE)].filter((element) => identify(element) === identity);
}

function replaceWith(fresh) {
  const identity = identify(document.activeElement);
  const position = listTwins(identity).indexOf(document.activeElement);
  const opened = new Set([...live.querySelectorAll("details[open]")].map((details) => details.id));
  live.replaceChildren(...fresh.childNodes);
  for (const details of live.querySelectorAll("details")) details.open ||= opened.has(details.id);
  listTwins(identity)[position]?.focus({ preventScroll: true });
}

/** Show the current page if that disturbs nobody, and otherwise return why this one is out of date. */
async function update() {
  const response = await fetch(live.dataset.url || location.href, { signal: AbortSignal.timeout(TIMEOUT_MS) });
  if (response.status === 401 && !hasInput) location.reload(); // only a navigation can pass through the login
  const page = new DOMParser().parseFromString(await response.text(), "text/html");
  const fresh = page.getElementById("live");
  if (!response.ok) return fresh?.querySelector(".text")?.textContent ?? "The console reports an error.";
  // A decision's result describes the saga as it was then.
  if (fresh.dataset.version !== live.dataset.version) document.getElementById("notice")?.remove();
  live.dataset.seconds = fresh.dataset.seconds ?? live.dataset.seconds;
  if (fresh.textContent === live.textContent && listDecisions(fresh) === listDecisions(live)) return "";

  // Another request must never take the place of the one that an operator has read and is about to approve.
  const [shown, offered] = [listDecisions(live), listDecisions(fresh)];
  if (hasInput || (shown && offered && shown !== offered)) {
    const hasNews = shown !== offered || fresh.dataset.version !== live.dataset.version;
    return hasNews ? "The saga has changed. Choose Refresh to see it as it is now." : "";
  }
  if (!getSelection().isCollapsed) return "It does not change while text is selected.";
  live.dataset.version = fresh.dataset.version;
  replaceWith(fresh);
  return "";
}

async function follow() {
  const problem = await update().catch(() => "The console does not respond.");
  const text = `This page is out of date. ${problem}`;
  if (warning.textContent !== text) warning.textContent = text; // a screen reader announces each change
  if (!problem) warning.remove();
  else if (!warning.isConnected) live.after(warning);
  setTimeout(follow, live.dataset.seconds * 1000);
}

setTimeout(follow, live.dataset.seconds * 1000);
