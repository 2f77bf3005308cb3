// Command load drives any Kubernetes API server through client-go, to compare servers in one run.
//
// usage: load -kubeconfig K [-json] [-varied [-replicas 1]] [-strict] [-settle] [-n 2000] [-c 64] [-pids P1,P2] TEST...
//
//	create get patch delete   n operations on pods by c clients (create first)
//	list1 list                all pods, by 1 and by 8 clients
//	relist metadata           a patch of one pod, then all pods; the metadata of all pods
//	field                     the 10 pods of one node, by a field selector
//	pages table select        all pods in pages of 500; the same as kubectl's table; one pod by a label selector
//	apply                     n server-side applies to pods (create first)
//	custom                    n custom resources with a schema and CEL rules: create, then list in pages
//	fanout                    20 changes seen by -watchers watchers
//	memory peak               RssAnon and VmHWM, summed over -pids
//	nodes schedule            -nodes hollow nodes; then n pods from create to bound
//	ready                     n real pods, c at a time: create to Ready, delete to gone
//	services flip             n services with two endpoints each; then 100 changes of one endpoint, 50 ms apart
//	fill replay               n running pods with their related objects; then the requests in the file -requests
//	record                    a proxy at http://127.0.0.1:8001 that prints the requests of real clients, until it is stopped
//
// With -varied each group of -replicas pods has its own template; without it all pods have the same.
// With -pids (the server's processes) each line ends with their CPU time per operation, which stays
// comparable when the clients share the machine.
package main

import (
	"context"
	"flag"
	"fmt"
	"math/rand"
	"os"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
)

var (
	kubeconfig = flag.String("kubeconfig", os.Getenv("KUBECONFIG"), "kubeconfig")
	n          = flag.Int("n", 2000, "operations")
	c          = flag.Int("c", 64, "concurrent clients")
	nodes      = flag.Int("nodes", 1000, "hollow nodes for the nodes and schedule tests")
	watchers   = flag.Int("watchers", 1000, "watchers of the fanout test")
	pids       = flag.String("pids", "", "process ids of the server, comma separated")
	useJSON    = flag.Bool("json", false, "JSON in place of protobuf")
	varied     = flag.Bool("varied", false, "pods that differ from each other")
	replicas   = flag.Int("replicas", 1, "pods that share a template, with -varied")
	strict     = flag.Bool("strict", false, "exit at the first failed request, lost event or incomplete list")
	settle     = flag.Bool("settle", false, "wait until the server is idle before each measurement")
	image      = flag.String("image", "busybox:latest", "image of the ready test")
	requests   = flag.String("requests", "", "file of recorded requests, for the replay test")
	realPod    = flag.String("real-pod", "", "pod in the namespace load that a kubelet runs; without it replay skips logs and metrics")
	ns         = "load"
	cpuAtStart time.Duration
)

func main() {
	flag.Parse()
	if *n < 1 || *replicas < 1 {
		check(fmt.Errorf("-n and -replicas must be at least 1"))
	}
	ctx := context.Background()
	k := clients(1)[0]
	ensureNamespace(k)
	if slices.Contains(flag.Args(), "custom") {
		createDefinition(ctx, k)
	}
	for _, t := range flag.Args() {
		switch t {
		case "create":
			run(t, *n, *c, func(k *kubernetes.Clientset, i int) error {
				_, err := k.CoreV1().Pods(ns).Create(ctx, pod(i, "absent"), metav1.CreateOptions{})
				return err
			})
		case "get":
			run(t, *n, *c, func(k *kubernetes.Clientset, i int) error {
				_, err := k.CoreV1().Pods(ns).Get(ctx, fmt.Sprintf("p-%06d", rand.Intn(*n)), metav1.GetOptions{})
				return err
			})
		case "list1", "list", "relist", "metadata", "pages", "table", "select", "field":
			listTest(ctx, k, t)
		case "patch":
			run(t, *n, *c, func(k *kubernetes.Clientset, i int) error {
				_, err := k.CoreV1().Pods(ns).Patch(ctx, fmt.Sprintf("p-%06d", i), types.StrategicMergePatchType, []byte(fmt.Sprintf(`{"metadata":{"annotations":{"patched":"%d"}}}`, i)), metav1.PatchOptions{})
				return err
			})
		case "delete":
			run(t, *n, *c, func(k *kubernetes.Clientset, i int) error {
				return k.CoreV1().Pods(ns).Delete(ctx, fmt.Sprintf("p-%06d", i), metav1.DeleteOptions{})
			})
		case "apply":
			run(t, *n, *c, func(k *kubernetes.Clientset, i int) error {
				name := fmt.Sprintf("p-%06d", i)
				body := fmt.Sprintf(`{"apiVersion":"v1","kind":"Pod","metadata":{"name":%q,"labels":{"applied":"%d"}}}`, name, i)
				_, err := k.CoreV1().Pods(ns).Patch(ctx, name, types.ApplyPatchType, []byte(body), metav1.PatchOptions{FieldManager: "applier"})
				return err
			})
		case "custom":
			custom(ctx)
		case "memory":
			reportMemory(t, "RssAnon")
		case "peak":
			reportMemory(t, "VmHWM")
		case "fanout":
			fanout(ctx, k)
		case "nodes":
			run(t, *nodes, *c, func(k *kubernetes.Clientset, i int) error { return node(ctx, k, i) })
		case "schedule":
			schedule(ctx, k)
		case "ready":
			ready(ctx, k)
		case "services":
			run(t, *n, *c, func(k *kubernetes.Clientset, i int) error { return service(ctx, k, i) })
		case "fill":
			fill(ctx)
		case "replay":
			replay(ctx, k)
		case "record":
			record()
		case "flip":
			flip(ctx, k)
		default:
			check(fmt.Errorf("no test named %q", t))
		}
	}
}

func ensureNamespace(k *kubernetes.Clientset) {
	ctx := context.Background()
	k.CoreV1().Namespaces().Create(ctx, &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: ns}}, metav1.CreateOptions{})
	for i := 0; i < 100; i++ {
		if _, err := k.CoreV1().ServiceAccounts(ns).Get(ctx, "default", metav1.GetOptions{}); err == nil {
			return
		}
		if i == 20 { // no controller manager is running
			k.CoreV1().ServiceAccounts(ns).Create(ctx, &corev1.ServiceAccount{ObjectMeta: metav1.ObjectMeta{Name: "default"}}, metav1.CreateOptions{})
		}
		time.Sleep(100 * time.Millisecond)
	}
}

func restConfig() *rest.Config {
	r, err := clientcmd.BuildConfigFromFlags("", *kubeconfig)
	check(err)
	r.QPS, r.Burst = 1e6, 1e6
	if !*useJSON {
		r.ContentType, r.AcceptContentTypes = "application/vnd.kubernetes.protobuf", "application/vnd.kubernetes.protobuf,application/json"
	}
	return r
}

// clients returns m client sets, at most 16, each with its own connection.
func clients(m int) []*kubernetes.Clientset {
	if m > 16 {
		m = 16
	}
	out := make([]*kubernetes.Clientset, m)
	for i := range out {
		r := restConfig()
		r.Dial = nil
		// a distinct user agent keeps client-go's transport cache from sharing one connection
		r.UserAgent = fmt.Sprintf("load-%d", i)
		r.WrapTransport = nil
		r.TLSClientConfig.NextProtos = []string{"h2", "http/1.1", fmt.Sprintf("x-%d", i)}
		cs, err := kubernetes.NewForConfig(r)
		check(err)
		out[i] = cs
	}
	return out
}

func check(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "load:", err)
		os.Exit(1)
	}
}
