import { Copy, Eye, EyeOff, ListFilter, type LucideIcon } from "lucide-preact";
import type { InputHTMLAttributes } from "preact";
import { useLayoutEffect, useState } from "preact/hooks";
import { useParam } from "../state/router";
import { toast } from "./Toast";

export function IconButton({ icon: Icon, label, onClick }: { icon: LucideIcon; label: string; onClick: () => void }) {
  return (
    <button type="button" class="button icon" aria-label={label} title={label} onClick={onClick}>
      <Icon />
    </button>
  );
}

export function CopyButton({ text, label }: { text: string; label: string }) {
  const copy = () => {
    navigator.clipboard.writeText(text).then(
      () => toast("Copied"),
      () => toast("The browser denied access to the clipboard"),
    );
  };
  return <IconButton icon={Copy} label={label} onClick={copy} />;
}

/** Edits the route's `q` parameter. */
export function FilterField({ label }: { label: string }) {
  const [query, setQuery] = useParam("q");
  return (
    <label class="field filter">
      <ListFilter />
      <input
        type="search"
        aria-label={label}
        placeholder={label}
        value={query}
        spellcheck={false}
        onInput={(event) => setQuery(event.currentTarget.value)}
      />
      <kbd aria-hidden="true">f</kbd>
    </label>
  );
}

/** An input for a name or a selector. It keeps what the user types until `value` changes. */
export function DraftInput({ value, ...attributes }: InputHTMLAttributes & { value: string }) {
  const [typed, setTyped] = useState(value);
  useLayoutEffect(() => setTyped(value), [value]);
  return (
    <input
      autocomplete="off"
      autocapitalize="off"
      spellcheck={false}
      {...attributes}
      value={typed}
      onInput={(event) => setTyped(event.currentTarget.value)}
    />
  );
}

interface Control<T> {
  label: string;
  value: T;
  onChange: (value: T) => void;
}

export function Checkbox({ label, value, onChange }: Control<boolean>) {
  return (
    <label class="checkbox">
      <input type="checkbox" checked={value} onChange={(event) => onChange(event.currentTarget.checked)} />
      {label}
    </label>
  );
}

export function RevealButton({ label, value, onChange }: Control<boolean>) {
  return (
    <button class="button" onClick={() => onChange(!value)}>
      {value ? <EyeOff /> : <Eye />}
      {value ? "Hide" : "Show"} {label}
    </button>
  );
}

/** `all` names the empty value. The current value stays listed when it is no longer one of the options. */
export function Select({
  label,
  value,
  onChange,
  options,
  all,
}: Control<string> & { options: string[]; all?: string }) {
  return (
    <select aria-label={label} value={value} onChange={(event) => onChange(event.currentTarget.value)}>
      {all && <option value="">{all}</option>}
      {[...new Set([...options, value])].filter(Boolean).map((option) => (
        <option key={option} value={option}>
          {option}
        </option>
      ))}
    </select>
  );
}
