// Bundles the console into OUTDIR/index.html.gz and OUTDIR/assets/*.gz, which server/build.rs embeds in the binary.
import { mkdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { basename, join, resolve } from "node:path";
import process from "node:process";
import { fileURLToPath, URL } from "node:url";
import { gzipSync } from "node:zlib";
import { build } from "esbuild";

const ENTRY = "src/main.tsx";

if (process.argv.length !== 3) {
  process.stderr.write("usage: node build.mjs OUTDIR\n");
  process.exit(2);
}
const root = fileURLToPath(new URL(".", import.meta.url));
const out = resolve(process.argv[2]);
const assets = join(out, "assets");

const { outputFiles, metafile } = await build({
  absWorkingDir: root,
  entryPoints: [ENTRY],
  outdir: assets,
  entryNames: "[name]-[hash]",
  chunkNames: "[name]-[hash]",
  bundle: true,
  splitting: true,
  minify: true,
  format: "esm",
  target: "es2022",
  metafile: true,
  write: false,
});

const [script, { cssBundle, imports }] = Object.entries(metafile.outputs).find(([, file]) => file.entryPoint === ENTRY);
const url = (path) => `/assets/${basename(path)}`;
const tags = [
  `<link rel="stylesheet" href="${url(cssBundle)}" />`,
  `<script type="module" src="${url(script)}"></script>`,
  ...imports
    .filter(({ kind }) => kind === "import-statement")
    .map(({ path }) => `<link rel="modulepreload" href="${url(path)}" />`),
];
const write = (path, contents) => writeFileSync(`${path}.gz`, gzipSync(contents, { level: 9 }));

rmSync(assets, { recursive: true, force: true });
mkdirSync(assets, { recursive: true });
for (const { path, contents } of outputFiles) write(path, contents);
const page = readFileSync(join(root, "src/index.html"), "utf8");
write(join(out, "index.html"), page.replace("<!-- assets -->", tags.join("")));
