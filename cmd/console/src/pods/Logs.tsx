import { Download, ScrollText } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useLayoutEffect, useMemo, useState } from "preact/hooks";
import { type Query, useObjects } from "../api/live";
import { containerStatuses, type Pod } from "../model/objects";
import { textFilter } from "../model/selectors";
import { useFlag, useParam } from "../state/router";
import { useStore } from "../state/store";
import { Checkbox, FilterField, IconButton, Select } from "../ui/controls";
import { Empty, Loaded, Loading, Notice } from "../ui/states";
import type { LogLine } from "./lines";
import { LogLines } from "./LogLines";
import { type LogSource, LogTail } from "./tail";

/** Each one holds a connection to a node. */
const MAX_SOURCES = 50;

export function Logs({ query, name }: { query: Query; name: string }) {
  const pods = useObjects<Pod>("pods", query);
  const [podName, setPod] = useParam("pod");
  const [containerName, setContainer] = useParam("container");
  const [previous, setPrevious] = useFlag("previous");
  const all = (pods.data ?? []).flatMap((pod) => containerStatuses(pod).map((container) => ({ pod, container })));
  const sources = all
    .filter(({ pod }) => !podName || pod.metadata.name === podName)
    .filter(({ container }) => !containerName || container.name === containerName)
    .filter(({ container }) => container.lastState?.terminated ?? (!previous && !container.state?.waiting));
  return (
    <Loaded from={pods}>
      {(pods) => (
        <LogView name={name} sources={sources} selection={[podName, containerName].join()} previous={previous}>
          <Select
            label="Pod"
            all="All pods"
            options={pods.map(({ metadata }) => metadata.name)}
            value={podName}
            onChange={setPod}
          />
          <Select
            label="Container"
            all="All containers"
            options={all.map(({ container }) => container.name)}
            value={containerName}
            onChange={setContainer}
          />
          <Checkbox label="Previous container" value={previous} onChange={setPrevious} />
        </LogView>
      )}
    </Loaded>
  );
}

interface ViewProps {
  name: string;
  sources: LogSource[];
  /** Another selection clears the lines. A change of `sources` alone keeps them, such as those of a deleted pod. */
  selection: string;
  previous: boolean;
  children: ComponentChildren;
}

function LogView({ name, sources, selection, previous, children }: ViewProps) {
  const { tail } = useMemo(() => ({ selection, tail: new LogTail(previous) }), [selection, previous]);
  useLayoutEffect(() => tail.setSources(sources.slice(0, MAX_SOURCES)), [tail, sources]);
  useLayoutEffect(() => () => tail.setSources([]), [tail]);
  const live = useStore(tail);
  const [filter] = useParam("q");
  const [timestamps, setTimestamps] = useFlag("timestamps");
  const [paused, setPaused] = useState<{ tail: LogTail; lines: LogLine[] }>();
  const follow = paused?.tail !== tail;
  const setFollow = (on: boolean) => setPaused(on ? undefined : { tail, lines: live.lines });
  const lines = follow ? live.lines : paused.lines;
  const shown = useMemo(() => {
    const matches = textFilter(filter);
    return filter ? lines.filter(({ text }) => matches(text.toLowerCase())) : lines;
  }, [lines, filter]);

  let emptyReason = lines.length > 0 ? "No line matches the filter." : "Nothing has been logged yet.";
  if (sources.length === 0) emptyReason = previous ? "No container has restarted." : "No container has started.";
  return (
    <>
      <div class="toolbar">
        <FilterField label="Filter lines" />
        {children}
        <Checkbox label="Timestamps" value={timestamps} onChange={setTimestamps} />
        <Checkbox label="Follow" value={follow} onChange={setFollow} />
        <IconButton icon={Download} label="Download" onClick={() => download(`${name}.log`, shown)} />
      </div>
      {sources.length > MAX_SOURCES && (
        <Notice tone="neutral">
          Showing {MAX_SOURCES} of {sources.length} containers. Select a pod to see another.
        </Notice>
      )}
      {live.errors[0] && <Notice tone="warning">{live.errors[0]}</Notice>}
      {shown.length > 0 ? (
        <LogLines lines={shown} timestamps={timestamps} follow={follow} onScrollUp={() => setFollow(false)} />
      ) : (
        <div class="card">
          {sources.length > 0 && !live.opened ? (
            <Loading />
          ) : (
            <Empty title="No log lines" icon={ScrollText}>
              {emptyReason}
            </Empty>
          )}
        </div>
      )}
    </>
  );
}

function download(file: string, lines: LogLine[]): void {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(
    new Blob(lines.map(({ time, pod, container, text }) => `${time} ${pod}/${container} ${text}\n`)),
  );
  link.download = file;
  link.click();
  URL.revokeObjectURL(link.href);
}
