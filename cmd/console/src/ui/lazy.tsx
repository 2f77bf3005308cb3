import type { FunctionComponent } from "preact";
import { useAsync } from "../state/async";
import { Loaded } from "./states";

/** Wraps a component whose code is downloaded when it is first shown. */
export function lazy<P extends object>(load: () => Promise<FunctionComponent<P>>): FunctionComponent<P> {
  let loaded: FunctionComponent<P> | undefined;
  return function Lazy(props) {
    const { error } = useAsync("module", async () => (loaded = await load()));
    return (
      <Loaded from={{ data: loaded, error: error && new Error(`${error.message}. Reload the page.`) }}>
        {(Component) => <Component {...props} />}
      </Loaded>
    );
  };
}
