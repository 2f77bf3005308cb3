import { resourceFor } from "../api/discovery";
import { count } from "../model/format";
import { href } from "../state/router";
import { kindIcon } from "../ui/icons";
import { MaybeUrl, ObjectLink } from "../ui/values";
import type { Application } from "./group";
import { levelsOf, type TreeNode } from "./levels";

// Vertical measures are pixels. Horizontal ones are percent of the tree's width.
const ROW_HEIGHT = 54;
const COLUMN_WIDTH = 22.75;
const COLUMN_GAP = 3;
const INDENT = 6;

/** `y` is the middle of the node. */
type Placed = TreeNode & { x: number; y: number; width: number };

/** A wide tree has a column for each level. A narrow one has a row for each node, indented by level. */
export function treeHeight(application: Application, narrow: boolean): number {
  const sizes = levelsOf(application).map(({ length }) => length);
  return ROW_HEIGHT * (narrow ? sizes.reduce((a, b) => a + b) : Math.max(...sizes));
}

export function Tree({ application, narrow }: { application: Application; narrow: boolean }) {
  const levels = levelsOf(application).filter((nodes) => nodes.length > 0);
  const height = treeHeight(application, narrow);
  const nodes = narrow ? placeInRows(levels) : placeInColumns(levels, height);
  const edges = (sources: Placed[]) =>
    sources.flatMap((from) =>
      nodes.filter(({ id }) => from.children?.includes(id)).map((to) => edge(from, to, narrow)),
    );
  return (
    <div class="tree" style={{ height: `${height}px` }}>
      <svg class="edges" viewBox={`0 0 100 ${height}`} preserveAspectRatio="none" aria-hidden="true">
        <path d={edges(nodes.filter(({ broken }) => !broken)).join("")} />
        <path class="broken" d={edges(nodes.filter(({ broken }) => broken)).join("")} />
      </svg>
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
      style={{ left: `${x}%`, width: `${width}%`, top: `${y}px` }}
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
  return levels.flatMap((nodes, level) =>
    nodes.map((node, index, { length }) => ({
      ...node,
      x: level * (COLUMN_WIDTH + COLUMN_GAP),
      width: COLUMN_WIDTH,
      y: height / 2 + (index - (length - 1) / 2) * ROW_HEIGHT,
    })),
  );
}

function placeInRows(levels: TreeNode[][]): Placed[] {
  return levels
    .flatMap((nodes, depth) => nodes.map((node) => ({ ...node, x: depth * INDENT, width: 100 - depth * INDENT })))
    .map((node, row) => ({ ...node, y: (row + 0.5) * ROW_HEIGHT }));
}

function edge(from: Placed, to: Placed, narrow: boolean): string {
  if (narrow) return `M${from.x + INDENT / 2} ${from.y}V${to.y}H${to.x}`;
  const start = from.x + from.width;
  const middle = (start + to.x) / 2;
  return `M${start} ${from.y}C${middle} ${from.y} ${middle} ${to.y} ${to.x} ${to.y}`;
}
