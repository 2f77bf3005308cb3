// Unsaved text survives navigation and a new login. It is kept in memory only, because it can hold Secret values.
import type { KubeObject } from "../model/objects";
import { Store, useStore } from "../state/store";

interface Draft {
  text: string;
  /** The object as it was when the user began to type. */
  base?: KubeObject;
}

const drafts = new Store<Record<string, Draft | undefined>>({});

addEventListener("beforeunload", (event) => {
  if (Object.values(drafts.value).some(Boolean)) event.preventDefault();
});

export function useDraft(key: string): [Draft | undefined, (draft?: Draft) => void] {
  return [useStore(drafts)[key], (draft) => drafts.set({ ...drafts.value, [key]: draft })];
}
