// Live page updates over server-sent events. The stream is closed while the page is hidden.
import { morph } from "./morph.js";

const STALE = 5_000;
const BAND = 15_000;
const RETRY = [500, 1_000, 2_000, 4_000, 8_000];

/** Subscribes to page updates. `events` has extra event handlers, and `more` returns a URL suffix for each reconnect. */
export function follow(address, events = {}, more = () => "") {
  const fresh = document.getElementById("fresh");
  const band = document.getElementById("band");
  const as_of = fresh.textContent.trim();
  let source = null;
  let last_heartbeat = Date.now();
  let at = as_of.replace(/^As of /, "");
  let tries = 0;
  let timer = 0;

  const show = () => {
    const silent = Date.now() - last_heartbeat;
    const is_live = source && silent < STALE;
    const shape = document.createElement("i");
    shape.className = is_live ? "st" : "st away";
    fresh.replaceChildren(shape, is_live ? "Live" : `${Math.round(silent / 1000)} s old`);
    const late = silent >= BAND;
    if (late) band.firstElementChild.textContent = `As of ${at}. Reconnecting. The numbers may be out of date.`;
    band.hidden = !late;
    document.body.classList.toggle("stale", late);
  };

  const open = () => {
    clearTimeout(timer);
    if (source || document.hidden) return;
    source = new EventSource(address + more());
    // A stream starts with all fragments. Any other fragment was removed while disconnected.
    let first = new Set();
    source.addEventListener("beat", (event) => {
      if (first?.size) for (const old of document.querySelectorAll("main .cols > section")) if (!first.has(old.id)) old.remove();
      first = null;
      const [time, build] = event.data.split("\n");
      [last_heartbeat, at, tries] = [Date.now(), time, 0];
      const is_busy = document.querySelector("dialog[open]") || document.activeElement?.value;
      if (build !== document.body.dataset.build && !is_busy) location.reload();
      show();
    });
    source.addEventListener("part", (event) => {
      const end = event.data.indexOf("\n");
      const [id, before] = event.data.slice(0, end).split(" ");
      first?.add(id);
      part(id, before, event.data.slice(end + 1));
    });
    for (const [name, take] of Object.entries(events)) source.addEventListener(name, take);
    source.onerror = () => {
      close();
      timer = setTimeout(open, RETRY[Math.min(tries++, RETRY.length - 1)]);
    };
  };
  const close = () => {
    source?.close();
    source = null;
  };

  document.addEventListener("visibilitychange", () => (document.hidden ? close() : open()));
  addEventListener("pagehide", close);
  addEventListener("pageshow", open);
  setInterval(show, 1_000);
  open();
}

/** Replaces, adds or removes one fragment. The server escapes all user text. */
function part(id, before, html) {
  const old = document.getElementById(id);
  const next = new DOMParser().parseFromString(html, "text/html").getElementById(id);
  if (!next) return old?.remove();
  if (old) morph(old, next);
  else place(next, before);
  if (id === "answer") document.title = next.dataset.title;
}

/** Inserts a new fragment after its predecessor. */
function place(next, before) {
  const columns = document.querySelector("main .cols");
  const anchor = document.getElementById(before);
  const part = document.adoptNode(next);
  if (anchor?.parentElement === columns) anchor.after(part);
  else columns?.prepend(part);
}
