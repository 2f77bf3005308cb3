package widget

import (
	"flag"
	"slices"
	"testing"
	"time"

	. "github.com/onsi/gomega"
)

var (
	minik8sAssets   = flag.String("minik8s-assets", "", "directory from minik8s envtest")
	referenceAssets = flag.String("reference-assets", "", "directory with kube-apiserver and etcd")
)

// BenchmarkStart reports the medians of Environment.Start with a CRD and two webhooks, and of Environment.Stop. The two
// control planes take turns, so that both see the same load.
func BenchmarkStart(b *testing.B) {
	g, samples := NewWithT(b), map[string][]time.Duration{}
	measure := func(name string, step func() error) {
		began := time.Now()
		g.Expect(step()).To(Succeed())
		samples[name] = append(samples[name], time.Since(began))
	}
	for b.Loop() {
		for name, assets := range map[string]string{"minik8s": *minik8sAssets, "reference": *referenceAssets} {
			b.Setenv("KUBEBUILDER_ASSETS", assets)
			env := operatorEnvironment()
			measure(name+"-start", func() error { _, err := env.Start(); return err })
			measure(name+"-stop", env.Stop)
		}
	}
	median := func(name string) float64 {
		slices.Sort(samples[name])
		return samples[name][len(samples[name])/2].Seconds() * 1000
	}
	for name := range samples {
		b.ReportMetric(median(name), name+"-ms")
	}
	b.ReportMetric(median("reference-start")/median("minik8s-start"), "start-speedup")
	b.ReportMetric(0, "ns/op")
}
