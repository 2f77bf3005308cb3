import { resourceFor } from "../api/discovery";
import { count } from "../model/format";
import { href } from "../state/router";
import { kindIcon } from "../ui/icons";
import { MaybeUrl, ObjectLink } from "../ui/values";
import type { Application } from "./group";
import { levelSizes, levelsOf, type TreeNode } from "./levels";

// Vertical measures are pixels. Horizontal ones are percent of the tree's width.
const ROW_HEIGHT = 54;
const COLUMNS = [
  { x: 0, width: 23, missing: "No route" },
  { x: 26.5, width: 18, missing: "No Service" },
  { x: 48, width: 21.5, missing: "No workload" },
  { x: 74, width: 26, missing: "" },
];
const INDENT = 6;

/** `y` is the middle of the node. */
type Placed = TreeNode & { x: number; y: number; width: number };

/** A wide tree has a column for each level. A narrow one has a row for each node, indented by level. */
export function treeHeight(application: Application, narrow: boolean): number {
  const sizes = levelSizes(application);
  return ROW_HEIGHT * (narrow ? sizes.reduce((a, b) => a + b) : Math.max(...sizes));
}

export function Tree({ application, narrow }: { application: Application; narrow: boolean }) {
  const levels = levelsOf(application);
  const height = treeHeight(application, narrow);
  const nodes = narrow ? placeInRows(levels) : placeInColumns(levels, height);
  const edges = nodes.flatMap((from) =>
    nodes.filter(({ id }) => from.children?.includes(id)).map((to) => edge(from, to, narrow)),
  );
  const gaps = narrow ? [] : COLUMNS.filter(({ missing }, level) => missing && !levels[level]?.length);
  return (
    <div class="tree" style={{ height }}>
      <svg class="edges" viewBox={`0 0 100 ${height}`} preserveAspectRatio="none" aria-hidden="true">
        <path d={edges.join("")} />
      </svg>
      {gaps.map(({ x, width, missing }) => (
        <div key={missing} class="node missing" style={{ left: `${x}%`, width: `${width}%`, top: "50%" }}>
          {missing}
        </div>
      ))}
      {nodes.map((node) => (
        <NodeBox key={node.id} node={node} owner={application.root.metadata.name} />
      ))}
    </div>
  );
}

function NodeBox({ node: { ref, detail, tone, more, x, y, width }, owner }: { node: Placed; owner: string }) {
  const Icon = kindIcon(ref.kind);
  return (
    <div
      class="node"
      style={{ left: `${x}%`, width: `${width}%`, top: y }}
      title={more ? undefined : `${ref.kind} ${ref.name}\n${detail}`}
    >
      <span class={`tile ${tone ?? "accent"}`} role="img" aria-label={ref.kind}>
        <Icon />
      </span>
      <div class="grow">
        {more ? (
          <a href={href(["resources", resourceFor(ref)?.id ?? ""], { ns: ref.namespace, q: `${owner}-` })}>
            {count(more, ref.kind === "Pod" ? "more pod" : "more claim")}
          </a>
        ) : (
          <ObjectLink to={ref}>{ref.name}</ObjectLink>
        )}
        <small>
          <MaybeUrl text={detail} />
        </small>
      </div>
    </div>
  );
}

function placeInColumns(levels: TreeNode[][], height: number): Placed[] {
  return COLUMNS.flatMap(({ x, width }, level) =>
    (levels[level] ?? []).map((node, index, { length }) => ({
      ...node,
      x,
      width,
      y: height / 2 + (index - (length - 1) / 2) * ROW_HEIGHT,
    })),
  );
}

function placeInRows(levels: TreeNode[][]): Placed[] {
  return levels
    .filter((nodes) => nodes.length > 0)
    .flatMap((nodes, depth) => nodes.map((node) => ({ ...node, x: depth * INDENT, width: 100 - depth * INDENT })))
    .map((node, row) => ({ ...node, y: (row + 0.5) * ROW_HEIGHT }));
}

function edge(from: Placed, to: Placed, narrow: boolean): string {
  if (narrow) return `M${from.x + INDENT / 2} ${from.y}V${to.y}H${to.x}`;
  const start = from.x + from.width;
  const middle = (start + to.x) / 2;
  return `M${start} ${from.y}C${middle} ${from.y} ${middle} ${to.y} ${to.x} ${to.y}`;
}
