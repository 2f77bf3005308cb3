import { useState } from "preact/hooks";
import { logIn } from "../api/session";
import { ErrorNotice } from "../ui/states";
import { Brand } from "./Brand";

export function Login({ error }: { error?: Error }) {
  const [link, setLink] = useState("");
  const submit = (event: Event) => {
    event.preventDefault();
    void logIn(link.trim().replace(/^.*#code=/, ""));
  };
  return (
    <main class="splash">
      <form class="card stack" onSubmit={submit}>
        <Brand />
        <h1>Log in to the console</h1>
        <p class="muted">
          Open the link that <code>minik8s console</code> prints, or paste it here. A link works once, within a minute.
          For a new one, press Enter in that terminal.
        </p>
        <ErrorNotice error={error} />
        <label class="labelled">
          Login link
          <input
            required
            autocomplete="off"
            spellcheck={false}
            placeholder={`${location.origin}/#code=…`}
            value={link}
            onInput={(event) => setLink(event.currentTarget.value)}
          />
        </label>
        <button class="button primary">Log in</button>
      </form>
    </main>
  );
}
