import { defaultKeymap, history, historyKeymap, indentWithTab } from "@codemirror/commands";
import { yaml } from "@codemirror/lang-yaml";
import { foldGutter, syntaxHighlighting } from "@codemirror/language";
import { searchKeymap } from "@codemirror/search";
import { EditorState, Transaction } from "@codemirror/state";
import { EditorView, highlightActiveLineGutter, keymap, lineNumbers, placeholder } from "@codemirror/view";
import { classHighlighter } from "@lezer/highlight";
import { useLayoutEffect, useRef } from "preact/hooks";
import { useLatest } from "../state/async";
import { findField } from "./field";
import { markField } from "./mark";

interface Props {
  text: string;
  readOnly?: boolean;
  /** The path of a field to mark and scroll to. */
  field?: string;
  hidden: boolean;
  onChange: (text: string) => void;
  onSubmit: () => void;
}

export function CodeEditor(props: Props) {
  const { text, readOnly = false, field, hidden } = props;
  const parent = useRef<HTMLDivElement>(null);
  const view = useRef<EditorView>(undefined);
  const latest = useLatest(props);

  useLayoutEffect(() => {
    const submit = () => {
      latest.current.onSubmit();
      return true;
    };
    const anchor = field ? findField(latest.current.text, field)?.from : undefined;
    view.current = new EditorView({
      parent: parent.current ?? undefined,
      doc: latest.current.text,
      selection: { anchor: anchor ?? 0 },
      scrollTo: anchor ? EditorView.scrollIntoView(anchor, { y: "center" }) : undefined,
      extensions: [
        field ? markField(field) : [],
        lineNumbers(),
        foldGutter(),
        highlightActiveLineGutter(),
        history(),
        yaml(),
        syntaxHighlighting(classHighlighter),
        placeholder("Type or paste one or more manifests"),
        keymap.of([{ key: "Mod-s", run: submit }, ...defaultKeymap, ...historyKeymap, ...searchKeymap, indentWithTab]),
        EditorState.readOnly.of(readOnly),

        EditorView.contentAttributes.of({ "aria-label": "YAML", tabindex: "0" }),
        EditorView.updateListener.of(({ docChanged, state, transactions }) => {
          const isRemote = transactions.some((transaction) => transaction.annotation(Transaction.remote));
          if (docChanged && !isRemote) latest.current.onChange(state.doc.toString());
        }),
      ],
    });
    return () => view.current?.destroy();
  }, [readOnly, field, latest]);

  useLayoutEffect(() => {
    const shown = view.current?.state.doc.toString() ?? text;
    if (shown === text) return;
    view.current?.dispatch({
      changes: changedRange(shown, text),
      annotations: [Transaction.remote.of(true), Transaction.addToHistory.of(false)],
    });
  }, [text]);

  return <div class="card editor" ref={parent} hidden={hidden} />;
}

/** Replacing only what differs keeps the cursor and the scroll position when the status changes. */
function changedRange(before: string, after: string) {
  const shorter = Math.min(before.length, after.length);
  let [head, tail] = [0, 0];
  while (head < shorter && before[head] === after[head]) head++;
  while (head + tail < shorter && before.at(-1 - tail) === after.at(-1 - tail)) tail++;
  return { from: head, to: before.length - tail, insert: after.slice(head, after.length - tail) };
}
