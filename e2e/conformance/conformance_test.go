// Package conformance runs the upstream end-to-end tests (k8s.io/kubernetes/test/e2e, used as a Go library) against
// any cluster.
package conformance

import (
	"context"
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/onsi/ginkgo/v2"
	"github.com/onsi/ginkgo/v2/types"
	conformancedata "k8s.io/kubernetes/test/conformance/testdata"
	"k8s.io/kubernetes/test/e2e"
	"k8s.io/kubernetes/test/e2e/framework"
	"k8s.io/kubernetes/test/e2e/framework/config"
	"k8s.io/kubernetes/test/e2e/framework/testfiles"
	manifests "k8s.io/kubernetes/test/e2e/testing-manifests"
	fixtures "k8s.io/kubernetes/test/fixtures"

	_ "k8s.io/kubernetes/test/e2e/apimachinery"
	_ "k8s.io/kubernetes/test/e2e/apps"
	_ "k8s.io/kubernetes/test/e2e/architecture"
	_ "k8s.io/kubernetes/test/e2e/auth"
	_ "k8s.io/kubernetes/test/e2e/autoscaling"
	_ "k8s.io/kubernetes/test/e2e/common"
	_ "k8s.io/kubernetes/test/e2e/dra"
	_ "k8s.io/kubernetes/test/e2e/feature"
	_ "k8s.io/kubernetes/test/e2e/framework/debug/init"
	_ "k8s.io/kubernetes/test/e2e/framework/metrics/init"
	_ "k8s.io/kubernetes/test/e2e/framework/node/init"
	_ "k8s.io/kubernetes/test/e2e/instrumentation"
	_ "k8s.io/kubernetes/test/e2e/kubectl"
	_ "k8s.io/kubernetes/test/e2e/network"
	_ "k8s.io/kubernetes/test/e2e/node"
	_ "k8s.io/kubernetes/test/e2e/scheduling"
	_ "k8s.io/kubernetes/test/e2e/storage"
	_ "k8s.io/kubernetes/test/e2e/storage/csimock"
	_ "k8s.io/kubernetes/test/e2e/storage/external"
)

var (
	results     = flag.String("minik8s.results", "", "append a line per test (name, result, seconds, failure) to this TSV file")
	specTimeout = flag.Duration("minik8s.spec-timeout", 0, "time limit for each test (0: none)")
)

// report appends each result at once, so that the results survive an interrupted run.
func report(r ginkgo.SpecReport) {
	if *results == "" || (r.State == types.SpecStateSkipped && r.Failure.Message == "") { // not selected
		return
	}
	first, _, _ := strings.Cut(strings.TrimSpace(r.Failure.Message), "\n")
	f, err := os.OpenFile(*results, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	if err != nil {
		panic(err)
	}
	defer f.Close()
	fmt.Fprintf(f, "%s\t%s\t%.1f\t%s\n", r.FullText(), r.State, time.Since(r.StartTime).Seconds(), strings.ReplaceAll(first, "\t", " "))
}

// limit gives every test that takes a context a time limit.
func limit(nodeType types.NodeType, _ ginkgo.Offset, text string, args []any) (string, []any, []error) {
	if nodeType == types.NodeTypeIt {
		for _, a := range args {
			switch a.(type) {
			case func(context.Context), func(ginkgo.SpecContext):
				return text, append(args, ginkgo.SpecTimeout(*specTimeout)), nil
			}
		}
	}
	return text, args, nil
}

func TestMain(m *testing.M) {
	config.CopyFlags(config.Flags, flag.CommandLine)
	framework.RegisterCommonFlags(flag.CommandLine)
	framework.RegisterClusterFlags(flag.CommandLine)
	flag.Parse()
	testfiles.AddFileSource(manifests.GetE2ETestingManifestsFS())
	testfiles.AddFileSource(fixtures.GetTestFixturesFS())
	testfiles.AddFileSource(conformancedata.GetConformanceTestdataFS())
	framework.AfterReadingAllFlags(&framework.TestContext)
	// Must follow AfterReadingAllFlags, which walks the whole test tree.
	ginkgo.ReportAfterEach(report)
	if *specTimeout > 0 {
		ginkgo.AddTreeConstructionNodeArgsTransformer(limit)
	}
	os.Exit(m.Run())
}

func TestConformance(t *testing.T) { e2e.RunE2ETests(t) }
