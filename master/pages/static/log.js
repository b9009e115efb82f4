// Shows what a task writes while it writes it.
import { follow } from "./live.js";

/** So much text stays on the page; what came before is in the file. */
const LETTERS = 2_000_000;

/** Follows the end of a file. */
export function tail(log) {
  const tools = document.createElement("p");
  tools.className = "log-tools";
  const button = document.createElement("button");
  button.className = "btn small";
  const below = document.createElement("span");
  below.setAttribute("role", "status");
  tools.append(button, below);
  log.before(tools);
  let follows = true;
  let missed = 0;

  const to_end = () => (log.scrollTop = log.scrollHeight);
  const show = () => {
    button.textContent = follows ? "Following" : "Follow";
    button.setAttribute("aria-pressed", follows);
    below.textContent = missed ? `${missed} new lines below` : "";
  };
  const set = (value) => {
    follows = value;
    if (follows) {
      missed = 0;
      to_end();
    }
    show();
  };
  button.addEventListener("click", () => set(!follows));
  log.addEventListener("scroll", () => {
    const at_end = log.scrollHeight - log.scrollTop - log.clientHeight < 24;
    if (at_end !== follows) set(at_end);
  });

  let end = Number(log.dataset.end);
  const events = {
    log: (event) => {
      const first = event.data.indexOf("\n");
      end = Number(event.data.slice(0, first));
      const text = event.data.slice(first + 1);
      log.append(text);
      while (log.textContent.length > LETTERS && log.childNodes.length > 1) log.firstChild.remove();
      if (follows) to_end();
      else missed += text.split("\n").length - 1;
      show();
    },
  };
  follow(document.body.dataset.live, events, () => `&from=${end}`);
  to_end();
  show();
}
