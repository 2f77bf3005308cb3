import { Activity } from "lucide-preact";
import { type Query, useObjects } from "../api/live";
import { compare } from "../model/format";
import type { KubeEvent } from "../model/objects";
import { Empty, Loaded, Notice } from "../ui/states";
import { Ago, Badge, ObjectLink } from "../ui/values";

/** The API cannot sort by time, and a busy cluster has too many events to download for a short list. */
const MAX_EVENTS = 1500;

export function EventList({ query, limit }: { query: Query; limit: number }) {
  const events = useObjects<KubeEvent>("events", { ...query, maxItems: MAX_EVENTS });
  const newest = (events.data ?? []).toSorted((a, b) => compare(timeOf(b), timeOf(a))).slice(0, limit);
  if (events.data?.length === 0) return <Empty title="No recent events" icon={Activity} />;
  return (
    <Loaded from={events}>
      {({ length }) => (
        <>
          <ul class="items">
            {newest.map((event) => (
              <EventItem key={event.metadata.uid} event={event} />
            ))}
          </ul>
          {events.partial && length >= MAX_EVENTS && (
            <Notice tone="neutral">
              These are the newest of a sample of {MAX_EVENTS} events. The Events list has all of them.
            </Notice>
          )}
        </>
      )}
    </Loaded>
  );
}

function EventItem({ event }: { event: KubeEvent }) {
  const times = event.series?.count ?? event.count ?? 1;
  return (
    <li class="event">
      <div class="truncate">
        <Badge label={event.reason ?? ""} tone={event.type === "Warning" ? "warning" : "neutral"} />
      </div>
      <div class="message">
        <ObjectLink to={event.involvedObject} />
        <p>{event.message}</p>
      </div>
      <small>
        {times > 1 && `${times}× · `}
        <Ago time={timeOf(event)} />
      </small>
    </li>
  );
}

function timeOf({ series, lastTimestamp, eventTime, metadata }: KubeEvent): string {
  return series?.lastObservedTime ?? lastTimestamp ?? eventTime ?? metadata.creationTimestamp ?? "";
}
