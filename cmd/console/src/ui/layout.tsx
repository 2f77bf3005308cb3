import type { ComponentChildren } from "preact";
import { useEffect } from "preact/hooks";
import { href } from "../state/router";

interface PageProps {
  title: string;
  subtitle?: ComponentChildren;
  badge?: ComponentChildren;
  actions?: ComponentChildren;
  /** Fits the page to the window, for content that scrolls by itself. */
  fill?: boolean;
  children: ComponentChildren;
}

export function Page({ title, subtitle, badge, actions, fill, children }: PageProps) {
  useEffect(() => {
    document.title = `${title} · minik8s`;
  }, [title]);
  return (
    <div class={fill ? "page fill" : "page"}>
      <header>
        <div class="grow">
          <div class="row wrap">
            <h1>{title}</h1>
            {badge}
          </div>
          {subtitle && <p class="muted">{subtitle}</p>}
        </div>
        {actions}
      </header>
      {children}
    </div>
  );
}

export function Card({
  title,
  aside,
  children,
}: {
  title: string;
  aside?: ComponentChildren;
  children: ComponentChildren;
}) {
  return (
    <section class="card" aria-label={title}>
      <header>
        <h2 class="grow">{title}</h2>
        {aside}
      </header>
      {children}
    </section>
  );
}

export function Tabs({ path, titles, current }: { path: string[]; titles: string[]; current: string }) {
  return (
    <nav class="tabs" aria-label="Sections">
      {titles.map((title) => (
        <a key={title} href={href(path, { tab: title.toLowerCase() })} aria-current={title === current && "page"}>
          {title}
        </a>
      ))}
    </nav>
  );
}

export type Fact = [name: string, value: ComponentChildren];

/** Facts without a value are left out. */
export function Facts({ facts }: { facts: Fact[] }) {
  return (
    <dl class="facts">
      {facts
        .filter(([, value]) => value)
        .map(([name, value]) => (
          <div key={name}>
            <dt>{name}</dt>
            <dd>{value}</dd>
          </div>
        ))}
    </dl>
  );
}

/** A table that is short enough to render in full. */
export function SimpleTable({ columns, rows }: { columns: string[]; rows: ComponentChildren[][] }) {
  return (
    <table class="simple">
      <thead>
        <tr>
          {columns.map((name) => (
            <th key={name}>{name}</th>
          ))}
        </tr>
      </thead>
      <tbody>
        {rows.map((cells, row) => (
          <tr key={row}>
            {cells.map((cell, index) => (
              <td key={index} data-label={columns[index]}>
                <div>{cell}</div>
              </td>
            ))}
          </tr>
        ))}
      </tbody>
    </table>
  );
}
