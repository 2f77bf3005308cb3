package main

import (
	"fmt"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	"k8s.io/client-go/kubernetes"
)

// run executes f(i) for 0..total with c workers and prints rate and percentiles.
func run(name string, total, conc int, f func(k *kubernetes.Clientset, i int) error) {
	cs := clients(conc)
	lat := make([]time.Duration, total)
	var next, failed int64
	var first atomic.Value
	waitForIdle()
	cpuAtStart = serverCPU()
	start := time.Now()
	var wg sync.WaitGroup
	for w := 0; w < conc; w++ {
		wg.Add(1)
		go func(k *kubernetes.Clientset) {
			defer wg.Done()
			for {
				i := int(atomic.AddInt64(&next, 1)) - 1
				if i >= total {
					return
				}
				t := time.Now()
				if err := f(k, i); err != nil {
					if *strict {
						check(fmt.Errorf("%s: %w", name, err))
					}
					atomic.AddInt64(&failed, 1)
					first.CompareAndSwap(nil, err)
				}
				lat[i] = time.Since(t)
			}
		}(cs[w%len(cs)])
	}
	wg.Wait()
	report(name, lat, time.Since(start), conc, failed)
	if e := first.Load(); e != nil {
		fmt.Println("  first error:", e)
	}
}

func report(name string, lat []time.Duration, d time.Duration, conc int, failed int64) {
	if *strict && failed > 0 {
		check(fmt.Errorf("%s: %d operations failed", name, failed))
	}
	cpu := serverCPU() - cpuAtStart
	sort.Slice(lat, func(i, j int) bool { return lat[i] < lat[j] })
	p := func(q float64) float64 { return float64(lat[int(q*float64(len(lat)-1))].Microseconds()) / 1000 }
	fmt.Printf("%-10s n=%d c=%d %.2fs %.0f/s p50=%.2fms p90=%.2fms p99=%.2fms max=%.2fms failed=%d",
		name, len(lat), conc, d.Seconds(), float64(len(lat))/d.Seconds(), p(.5), p(.9), p(.99), p(1), failed)
	if *pids != "" {
		fmt.Printf(" cpu=%.2fus/op", float64(cpu.Microseconds())/float64(len(lat)))
	}
	fmt.Println()
}
