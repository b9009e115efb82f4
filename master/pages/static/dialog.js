// Confirmation dialogs. Without JavaScript, confirmations are separate pages.

/** Opens links to confirmations as dialogs. */
export function enable_dialogs() {
  document.addEventListener("click", async (event) => {
    const link = event.target.closest?.('a[href^="/ui/do/"]');
    if (!link || event.ctrlKey || event.metaKey || event.shiftKey || event.button) return;
    event.preventDefault();
    if (document.body.classList.contains("stale")) return;
    try {
      open(await (await fetch(link.href)).text(), link);
    } catch {
      location.href = link.href;
    }
  });
  document.querySelectorAll("form.question").forEach(guard);
}

function open(html, link) {
  const page = new DOMParser().parseFromString(html, "text/html");
  const form = page.querySelector("form.question");
  if (!form) return (location.href = link.href);
  const dialog = document.getElementById("dialog");
  const title = document.createElement("h2");
  title.id = "dialog-title";
  title.textContent = page.querySelector("h1").textContent;
  dialog.replaceChildren(title, document.adoptNode(form));
  guard(form);
  const leave = form.querySelector("#leave");
  leave.addEventListener("click", (event) => {
    event.preventDefault();
    dialog.close();
  });
  dialog.addEventListener("close", () => link.focus(), { once: true });
  dialog.showModal();
  leave.focus();
}

/** Enables the submit button once the required name is typed, prevents double submission, and wires up the preview. */
function guard(form) {
  const button = form.querySelector(".main, .final");
  const fields = [...form.querySelectorAll("[data-must-be]")];
  const check = () => (button.disabled = fields.some((field) => field.value !== field.dataset.mustBe));
  form.addEventListener("input", check);
  form.addEventListener("submit", (event) => {
    if (event.submitter?.formMethod !== "get") return setTimeout(() => (button.disabled = true));
    event.preventDefault();
    preview(form);
  });
  let timer = 0;
  if (form.querySelector("[formmethod=get]")) {
    form.addEventListener("input", () => {
      clearTimeout(timer);
      timer = setTimeout(preview, 400, form);
    });
  }
  check();
}

/** Updates the preview with a dry run of the current input. */
async function preview(form) {
  const typed = new URLSearchParams(new FormData(form)).toString();
  const page = await (await fetch(`${form.getAttribute("action")}?${typed}`)).text();
  const follows = new DOMParser().parseFromString(page, "text/html").querySelector(".follows");
  // Ignore a stale response: if the input has changed, a newer request is in flight.
  if (follows && typed === new URLSearchParams(new FormData(form)).toString()) form.querySelector(".follows").replaceWith(follows);
}
