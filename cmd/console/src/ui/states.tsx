// Loading, empty and error states.
import { CircleAlert, Inbox, Info, Lock, type LucideIcon } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { hasCode } from "../api/errors";
import { connection } from "../api/http";
import { capitalize } from "../model/format";
import type { Tone } from "../model/health";
import type { Loadable } from "../state/async";
import { useStore } from "../state/store";

export function Loading() {
  return (
    <div class="skeleton" role="status" aria-label="Loading">
      <i />
      <i />
      <i />
    </div>
  );
}

interface EmptyProps {
  title: string;
  icon?: LucideIcon;
  tone?: Tone;
  children?: ComponentChildren;
}

export function Empty({ title, icon: Icon = Inbox, tone = "neutral", children }: EmptyProps) {
  return (
    <div class="empty">
      <span class={`tile ${tone}`}>
        <Icon />
      </span>
      <strong>{title}</strong>
      {children && <p>{children}</p>}
    </div>
  );
}

export function Notice({ tone, children }: { tone: Tone; children: ComponentChildren }) {
  return (
    <div class={`notice ${tone}`} role={tone === "error" ? "alert" : "status"}>
      {tone === "neutral" ? <Info /> : <CircleAlert />}
      <div>{children}</div>
    </div>
  );
}

export function ErrorNotice({ error }: { error?: Error }) {
  return error ? <Notice tone="error">{capitalize(error.message)}</Notice> : null;
}

/** Renders the data once it is there. After an error it keeps the last data, and says that it is out of date. */
export function Loaded<T>({ from, children }: { from: Loadable<T>; children: (data: T) => ComponentChildren }) {
  const { data, error } = from;
  const disconnected = useStore(connection);
  if (data !== undefined) {
    return (
      <>
        {error && !disconnected && <Notice tone="warning">This may be out of date: {error.message}</Notice>}
        {children(data)}
      </>
    );
  }
  if (!error) return <Loading />;
  if (hasCode(error, 403))
    return (
      <Empty title="You do not have access" icon={Lock}>
        {error.message}
      </Empty>
    );
  return (
    <Empty title="Cannot load this" icon={CircleAlert} tone="error">
      {capitalize(error.message)}
    </Empty>
  );
}
