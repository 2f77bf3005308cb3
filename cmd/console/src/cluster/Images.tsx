import { useReport } from "../api/reports";
import { count, formatBytes } from "../model/format";
import { textFilter } from "../model/selectors";
import { useParam } from "../state/router";
import { FilterField } from "../ui/controls";
import { SimpleTable } from "../ui/layout";
import { Empty, Loaded } from "../ui/states";

const MAX_NAMED_NODES = 3;

export function Images() {
  const report = useReport("images");
  const [query] = useParam("q");
  const matches = textFilter(query);
  const rows = (report.data?.images ?? [])
    .filter(({ name, nodes }) => matches([name, ...nodes].join(" ").toLowerCase()))
    .map(({ name, bytes, nodes }) => [
      <code>{name}</code>,
      formatBytes(bytes),
      nodes.length > MAX_NAMED_NODES ? count(nodes.length, "node") : nodes.join(", "),
    ]);
  return (
    <>
      <div class="toolbar">
        <FilterField label="Filter images" />
        <span class="total">Each node reports its 50 largest images</span>
      </div>
      <div class="card">
        <Loaded from={report}>
          {() =>
            rows.length > 0 ? (
              <SimpleTable columns={["Image", "Size", "Nodes"]} rows={rows} />
            ) : (
              <Empty title={query ? "No matches" : "No node has an image yet"} />
            )
          }
        </Loaded>
      </div>
    </>
  );
}
