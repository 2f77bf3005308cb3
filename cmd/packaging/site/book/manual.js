// A search result leads to a section, and that of a command can have a hundred flags. Goes on to the one searched for.
addEventListener("load", () => {
  const matches = [...document.querySelectorAll(":target ~ * mark")];
  matches.find((mark) => mark.textContent.startsWith("--"))?.scrollIntoView({ block: "center" });
});
