// The landing page works without this. It shows one example at a time, with a button that copies it, and writes the address
// by which the page came: a proxy may have TLS, or another path.
"use strict";

const examples = [...document.querySelectorAll(".example")];
const copy = document.getElementById("copy");
const copied = document.getElementById("copied");

const buttons = examples.map((example) => {
  const [title, code] = [example.querySelector("h3"), example.querySelector("pre code")];
  code.textContent = code.textContent.replaceAll("http://" + location.host + "/", new URL(".", location.href).href);
  title.hidden = true;
  const button = Object.assign(document.createElement("button"), { type: "button", textContent: title.textContent });
  button.addEventListener("click", () => show(example));
  return button;
});

function show(chosen) {
  examples.forEach((example, at) => {
    example.hidden = example !== chosen;
    buttons[at].setAttribute("aria-pressed", example === chosen);
  });
  copied.textContent = "";
}

document.querySelector(".languages").append(...buttons);
document.getElementById("choices").hidden = false;
show(examples[0]);

// Browsers give the clipboard only to pages that came over TLS or from this machine.
copy.hidden = !navigator.clipboard;
copy.addEventListener("click", async () => {
  try {
    await navigator.clipboard.writeText(document.querySelector(".example:not([hidden]) pre").textContent);
    copied.textContent = "Copied.";
  } catch {
    copied.textContent = "The browser denied access to the clipboard. Select the text and copy it manually.";
  }
});
