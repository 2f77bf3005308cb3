import { useState } from "preact/hooks";
import { asCore, type KubeObject } from "../model/objects";
import { decodeValue } from "../model/secrets";
import { CopyButton, RevealButton } from "../ui/controls";
import { Card } from "../ui/layout";

/** The entries of a ConfigMap or a Secret. */
export function Data({ object }: { object: KubeObject }) {
  const secret = asCore(object, "Secret");
  const data = (secret ?? asCore(object, "ConfigMap"))?.data;
  if (!data) return null;
  return (
    <Card title="Data">
      <ul class="items">
        {Object.entries(data).map(([name, value]) => (
          <Entry key={name} name={name} value={secret ? decodeValue(value) : value} sensitive={Boolean(secret)} />
        ))}
      </ul>
    </Card>
  );
}

function Entry({ name, value, sensitive }: { name: string; value: string; sensitive: boolean }) {
  const [shown, setShown] = useState(!sensitive);
  return (
    <li aria-label={name}>
      <div class="row">
        <strong class="grow">{name}</strong>
        {sensitive && <RevealButton label="value" value={shown} onChange={setShown} />}
        <CopyButton text={value} label={`Copy ${name}`} />
      </div>
      <pre class="block">{shown ? value : "••••••••••••"}</pre>
    </li>
  );
}
