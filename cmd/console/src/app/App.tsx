import { SearchX, Unplug } from "lucide-preact";
import { useErrorBoundary, useLayoutEffect, useRef } from "preact/hooks";
import { hasCode, toError } from "../api/errors";
import { connection } from "../api/http";
import { session } from "../api/session";
import { ClusterFindings } from "../doctor/Findings";
import { capitalize } from "../model/format";
import { useAsync } from "../state/async";
import { route, setParams } from "../state/router";
import { useStore } from "../state/store";
import { DialogOutlet } from "../ui/Dialog";
import { Page } from "../ui/layout";
import { Empty, ErrorNotice, Loaded } from "../ui/states";
import { Toast } from "../ui/Toast";
import { Brand } from "./Brand";
import { type Context, loadContext } from "./context";
import { useShortcuts } from "./keyboard";
import { Login } from "./Login";
import { SCREENS } from "./screens";
import { Sidebar } from "./Sidebar";
import { TopBar } from "./TopBar";

export function App() {
  const { token, pending, error } = useStore(session);
  const context = useAsync(token, loadContext);
  const disconnected = useStore(connection);
  if (!token && !pending) return <Login error={error} />;
  if (context.data) return <Frame context={context.data} />;
  return (
    <main class="splash">
      <div class="card stack">
        <Brand />
        {disconnected ? <ConnectionBanner /> : <Loaded from={context}>{() => null}</Loaded>}
      </div>
      {/* Servers without a quorum serve no API, but the doctor can still say why. */}
      {hasCode(context.error, 500, 503, 504) && <ClusterFindings namespace="" />}
    </main>
  );
}

function Frame({ context }: { context: Context }) {
  const { path, params } = useStore(route);
  const page = path.join("/");
  const main = useRef<HTMLElement>(null);
  const redirect = params.ns ? undefined : context.homeNamespace;
  useShortcuts();
  useLayoutEffect(() => {
    if (redirect) setParams({ ns: redirect });
  }, [redirect]);
  useLayoutEffect(() => {
    main.current?.scrollTo(0, 0);
    main.current?.focus();
  }, [page]);
  return (
    <div class="frame">
      <button class="button skip" onClick={() => main.current?.focus()}>
        Skip to content
      </button>
      <Sidebar context={context} />
      <div class="content">
        <TopBar context={context} />
        <ConnectionBanner />
        <main ref={main} tabIndex={-1}>
          {!redirect && <CurrentScreen key={page} path={path[0] ?? "overview"} />}
        </main>
      </div>
      <DialogOutlet />
      <Toast />
    </div>
  );
}

function CurrentScreen({ path }: { path: string }) {
  const [error, retry] = useErrorBoundary((error) => reportError(error)) as [unknown, () => void];
  const screen = SCREENS.find((screen) => screen.path === path);
  if (error)
    return (
      <Page
        title="Cannot show this page"
        actions={
          <button class="button" onClick={retry}>
            Try again
          </button>
        }
      >
        <ErrorNotice error={toError(error)} />
      </Page>
    );
  if (screen) return <screen.View />;
  return (
    <Page title="Page not found">
      <Empty title="The console has no such page" icon={SearchX}>
        Check the link, or use the search.
      </Empty>
    </Page>
  );
}

function ConnectionBanner() {
  const problem = useStore(connection);
  if (!problem) return null;
  return (
    <div class="notice banner warning" role="alert">
      <Unplug />
      <p>
        <strong>Disconnected. Reconnecting…</strong> {capitalize(problem)}
      </p>
    </div>
  );
}
