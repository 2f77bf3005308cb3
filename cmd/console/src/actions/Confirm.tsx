import type { ComponentChildren } from "preact";
import { type KubeObject, qualifiedName } from "../model/objects";
import { useTask } from "../state/async";
import { closeDialog, Dialog } from "../ui/Dialog";
import { ErrorNotice } from "../ui/states";
import { toast } from "../ui/Toast";

interface Props {
  verb: string;
  object: KubeObject;
  danger?: boolean;
  /** Undefined while the action is not possible. */
  run?: () => Promise<unknown>;
  children: ComponentChildren;
}

export function Confirm({ verb, object, danger, run, children }: Props) {
  const task = useTask();
  const subject = `${object.kind} ${qualifiedName(object.metadata)}`;
  const submit = (event: Event) => {
    event.preventDefault();
    if (!run) return;
    task.run(async () => {
      await run();
      closeDialog();
      toast(`${verb} requested for ${subject}`);
    });
  };
  return (
    <Dialog label={`${verb} ${subject}`}>
      <form class="stack" onSubmit={submit}>
        <h2>
          {verb} {subject}?
        </h2>
        {children}
        <ErrorNotice error={task.error} />
        <footer>
          <button type="button" class="button" onClick={closeDialog}>
            Cancel
          </button>
          <button class={danger ? "button danger" : "button primary"} disabled={!run} aria-disabled={task.busy}>
            {verb}
          </button>
        </footer>
      </form>
    </Dialog>
  );
}
