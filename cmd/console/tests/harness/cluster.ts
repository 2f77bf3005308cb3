// A server and a node with the applications of tests/fixtures. host.sh provides the namespace and cleans up.
import { type ChildProcess, spawn } from "node:child_process";
import { copyFileSync, mkdirSync, openSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { eventually, requiredEnv, run, stop } from "./process";

const ADDRESS = "10.78.0.1";
/** All of them are busybox. */
const IMAGES = ["storefront:2.4.1", "checkout:1.9.0", "database:16", "tools:1"];

export class Cluster {
  readonly node = requiredEnv("TEST_NODE");
  readonly kubeconfig = path("data/kubeconfig.yaml");
  private server?: ChildProcess;

  async start(): Promise<void> {
    await Promise.all([this.startServer(), writeImageArchive(path("node/agent/images"))]);
    launch("agent", {
      join: `https://${ADDRESS}:6443`,
      token: readFileSync(path("data/token"), "utf8").trim(),
      "data-dir": path("node"),
      "run-dir": path("run"),
      "node-name": this.node,
      "node-ip": ADDRESS,
    });
    await eventually(() => this.kubectl(`wait --for=condition=Ready node/${this.node}`));
    await this.applyFixture("shop");
    await eventually(() => this.kubectl("-n shop wait --for=condition=Available deploy/storefront"));
    await eventually(() => this.kubectl("-n shop wait --for=condition=Ready pod/database-0"));
  }

  async startServer(): Promise<void> {
    this.server = launch("server", { "data-dir": path("data"), "advertise-address": ADDRESS });
    await eventually(() => this.kubectl("get --raw /readyz"));
  }

  stopServer(): Promise<void> {
    return stop(this.server);
  }

  /** Splits the arguments at spaces. */
  kubectl(
    args: string,
    { input, kubeconfig = this.kubeconfig }: { input?: string; kubeconfig?: string } = {},
  ): Promise<string> {
    return run("kubectl", ["--kubeconfig", kubeconfig, "--cache-dir", path("cache"), ...args.split(" ")], input);
  }

  /** Retries, because a custom resource is accepted only once its definition is established. */
  async applyFixture(name: string): Promise<void> {
    const input = readFileSync(join(import.meta.dirname, `../fixtures/${name}.yaml`), "utf8");
    await eventually(() => this.kubectl("apply --validate=false -f -", { input }));
  }

  /** Returns the kubeconfig of a new service account in `shop`. */
  async createUser(name: string, binding: "rolebinding" | "clusterrolebinding", role: string): Promise<string> {
    await this.kubectl(`-n shop create serviceaccount ${name}`);
    await this.kubectl(`-n shop create ${binding} ${name} --clusterrole=${role} --serviceaccount=shop:${name}`);
    const token = await this.kubectl(`-n shop create token ${name}`);
    const kubeconfig = path(`${name}.yaml`);
    copyFileSync(this.kubeconfig, kubeconfig);
    await this.kubectl(`config set-credentials ${name} --token=${token}`, { kubeconfig });
    await this.kubectl(`config set-context --current --user=${name} --namespace=shop`, { kubeconfig });
    await eventually(() => this.kubectl("auth can-i list pods", { kubeconfig }));
    return kubeconfig;
  }
}

function path(name: string): string {
  return join(requiredEnv("TEST_DIR"), name);
}

function launch(command: string, flags: Record<string, string>): ChildProcess {
  const log = openSync(path(`${command}.log`), "a");
  const args = Object.entries(flags).map(([name, value]) => `--${name}=${value}`);
  const child = spawn(requiredEnv("MINIK8S_BINARY"), [command, ...args], { stdio: ["ignore", log, log] });
  child.unref();
  return child;
}

/** The agent imports the archives in this directory when it starts. */
async function writeImageArchive(directory: string): Promise<void> {
  await run(join(import.meta.dirname, "../../../../e2e/images.sh"), [path("images")]);
  const index = path("images/oci/index.json");
  const [busybox] = (JSON.parse(readFileSync(index, "utf8")) as { manifests: object[] }).manifests;
  const manifests = IMAGES.map((name) => ({
    ...busybox,
    annotations: { "io.containerd.image.name": `registry.example/shop/${name}` },
  }));
  writeFileSync(index, JSON.stringify({ schemaVersion: 2, manifests }));
  mkdirSync(directory, { recursive: true });
  await run("tar", ["-C", path("images/oci"), "-cf", join(directory, "shop.tar"), "oci-layout", "index.json", "blobs"]);
}
