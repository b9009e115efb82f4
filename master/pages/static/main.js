// The entry point: keyboard shortcuts, and setup of the other scripts. Pages are readable without JavaScript.
import { follow } from "./live.js";
import { enable_dialogs } from "./dialog.js";
import { tail } from "./log.js";
import { enable_arrow_keys } from "./map.js";

const find = document.getElementById("find");
const destinations = { c: "/ui/", a: "/ui/agents", t: "/ui/tasks", s: "/ui/services", b: "/ui/jobs", j: "/ui/streaming", f: "/ui/frameworks", r: "/ui/roles", o: "/ui/offers" };
let prefix = false;

const is_typing = (target) => target instanceof HTMLElement && (target.isContentEditable || /^(INPUT|TEXTAREA|SELECT)$/.test(target.tagName));

document.addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.altKey || event.metaKey || localStorage.getItem("proffer-keys") === "off") return;
  if (event.key === "Escape" && is_typing(event.target)) return event.target.blur();
  if (is_typing(event.target) || document.querySelector("dialog[open]")) return;
  const destination = prefix && destinations[event.key];
  prefix = event.key === "g";
  if (destination) location.href = destination;
  else if (event.key === "/") find.focus();
  else if (event.key === "?") location.href = "/ui/keys";
  else return;
  event.preventDefault();
});

/** Adds the button that disables shortcuts. */
function add_toggle(list) {
  const button = document.createElement("button");
  button.className = "btn";
  const show = () => (button.textContent = localStorage.getItem("proffer-keys") === "off" ? "Enable shortcuts" : "Disable shortcuts");
  button.addEventListener("click", () => {
    localStorage.setItem("proffer-keys", localStorage.getItem("proffer-keys") === "off" ? "on" : "off");
    show();
  });
  show();
  list.append(button);
}

const keys = document.getElementById("keys");
if (keys) add_toggle(keys);
enable_dialogs();
enable_arrow_keys();
const log = document.querySelector("#log .log");
const { live } = document.body.dataset;
if (live && log) tail(log);
else if (live) follow(live);
