// The route is the URL's fragment, and holds all that a shared link must restore.
import { Store, useStore } from "./store";

export type Params = Record<string, string | undefined>;

export interface Route {
  path: string[];
  params: Params;
}

export const route = new Store(parseRoute(location.hash));

addEventListener("hashchange", () => {
  if (!location.hash.startsWith("#code=")) route.set(parseRoute(location.hash));
});

/** Returns a link that keeps the selected namespace. */
export function href(path: string[], params: Params = {}): string {
  return withQuery(`#/${path.map(encodeURIComponent).join("/")}`, { ns: route.value.params.ns, ...params });
}

export function withQuery(path: string, params: Params): string {
  const query = new URLSearchParams(Object.entries(params).flatMap(([key, value]) => (value ? [[key, value]] : [])));
  return query.size ? `${path}?${query.toString()}` : path;
}

export function navigate(link: string): void {
  location.hash = link;
}

/** Changes parameters of the current route without adding to the browser's history. */
export function setParams(changes: Params): void {
  const { path, params } = route.value;
  route.set({ path, params: { ...params, ...changes } });
  history.replaceState(null, "", href(path, route.value.params));
}

export function useParam(name: string): [string, (value: string) => void] {
  return [useStore(route).params[name] ?? "", (value) => setParams({ [name]: value })];
}

export function useFlag(name: string): [boolean, (value: boolean) => void] {
  const [value, set] = useParam(name);
  return [value === "1", (on) => set(on ? "1" : "")];
}

/** The selected namespace, or the empty string for all. */
export function useNamespace(): string {
  return useParam("ns")[0];
}

function parseRoute(hash: string): Route {
  const [, path = "", query] = /^#\/([^?]*)\??(.*)/.exec(hash) ?? [];
  const params = Object.fromEntries(new URLSearchParams(query));
  try {
    return { path: path.split("/").filter(Boolean).map(decodeURIComponent), params };
  } catch {
    return { path: [path], params };
  }
}
