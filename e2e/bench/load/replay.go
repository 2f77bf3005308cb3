package main

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/yaml"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
)

const (
	// The median of the rounds leaves out a garbage collection that other requests have caused.
	replayRounds = 3
	// A round ends after roundRequests, or after roundTime unless the request is about a Helm release.
	roundRequests = 20
	roundTime     = 100 * time.Millisecond
	// A server's CPU clock is up to date only once its threads have gone to sleep.
	clockDelay    = 2 * time.Millisecond
	replayTimeout = time.Minute
)

// A recording is the file of -requests.
type recording struct {
	Commands []struct {
		Command  string
		Requests []request
	}
}

// A replayResult has CPU times in nanoseconds per request.
type replayResult struct {
	Command  string        `json:"command"`
	Request  string        `json:"request"`
	Needs    string        `json:"needs"`
	Bytes    int64         `json:"bytes"`
	FirstCPU time.Duration `json:"first_cpu"`
	CPU      time.Duration `json:"cpu"`
}

type replayer struct {
	client *http.Client
	host   string
	// One for each repetition of a request.
	variables []*strings.Replacer
}

// replay measures each request of -requests over one connection, and prints a line of JSON for it. Run fill first.
func replay(ctx context.Context, k *kubernetes.Clientset) {
	text, err := os.ReadFile(*requests)
	check(err)
	var recorded recording
	check(yaml.Unmarshal(text, &recorded))
	replayer := newReplayer(ctx, k)
	for _, command := range recorded.Commands {
		waitForIdle()
		for _, r := range command.Requests {
			result := replayResult{Command: command.Command, Request: r.Line, Needs: r.Needs}
			if r.Needs == "" || *realPod != "" {
				replayer.measure(r, &result)
			}
			check(json.NewEncoder(os.Stdout).Encode(result))
		}
	}
}

func newReplayer(ctx context.Context, k *kubernetes.Clientset) replayer {
	config := restConfig()
	// Accept-Encoding comes from the recording.
	config.DisableCompression, config.Timeout = true, replayTimeout
	client, err := rest.HTTPClientFor(config)
	check(err)
	p := replayer{client: client, host: config.Host}
	for i := range 1 + replayRounds*roundRequests {
		p.variables = append(p.variables, variables(ctx, k, i))
	}
	p.send(request{Line: "GET /livez"}, 0) // keeps the TLS handshake out of the measurement
	return p
}

// variables names other objects for each repetition, so that the server cannot reuse the last response.
func variables(ctx context.Context, k *kubernetes.Clientset, repetition int) *strings.Replacer {
	app := repetition % max(1, *n/podsPerApp/fillNamespaces) * fillNamespaces // always in the first namespace
	p, err := k.CoreV1().Pods(namespaceName(app)).Get(ctx, fmt.Sprintf("p-%06d", app*podsPerApp), metav1.GetOptions{})
	check(err)
	deployment, err := k.AppsV1().Deployments(p.Namespace).Get(ctx, p.Labels["app"], metav1.GetOptions{})
	check(err)
	nd, err := k.CoreV1().Nodes().Get(ctx, nodeName(repetition), metav1.GetOptions{})
	check(err)
	return strings.NewReplacer(
		"$POD_UID", string(p.UID), "$POD", p.Name, "$REAL_POD", *realPod,
		"$APP_UID", string(deployment.UID), "$APP", deployment.Name,
		"$NODE_UID", string(nd.UID), "$NODE", nd.Name,
		"$RELEASE_DATA", base64.StdEncoding.EncodeToString(releaseData(repetition)),
		"$RELEASE", fmt.Sprint("release-", repetition))
}

func (p replayer) measure(r request, result *replayResult) {
	result.FirstCPU = cpuOf(func() { result.Bytes = p.send(r, 0) })
	// Later requests expect every release to have gone through this one.
	isForRelease := strings.Contains(r.Line+string(r.Body), "$RELEASE")
	var rounds []time.Duration
	for sent := 1; len(rounds) < replayRounds; {
		count := 0
		cpu := cpuOf(func() {
			for start := time.Now(); count < roundRequests; {
				p.send(r, sent+count)
				count++
				if !isForRelease && time.Since(start) > roundTime {
					return
				}
			}
		})
		sent += count
		rounds = append(rounds, cpu/time.Duration(count))
	}
	slices.Sort(rounds)
	result.CPU = rounds[replayRounds/2]
}

func (p replayer) send(r request, repetition int) (size int64) {
	built, err := r.build(p.host, p.variables[repetition])
	if err == nil {
		size, err = sendPages(p.client, built, cmp.Or(r.Status, http.StatusOK))
	}
	if err != nil {
		check(fmt.Errorf("%s: %w", r.Line, err))
	}
	return size
}

func cpuOf(f func()) time.Duration {
	before := serverCPU()
	f()
	time.Sleep(clockDelay)
	return serverCPU() - before
}
