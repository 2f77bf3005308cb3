package main

import (
	"context"
	"fmt"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
)

// fanoutTimeout ends the watches, so that a lost event counts as a failure.
const fanoutTimeout = 2 * time.Minute

// fanout opens watches, makes 20 changes, and times each event's arrival at every watcher.
func fanout(ctx context.Context, k *kubernetes.Clientset) {
	watchCtx, cancel := context.WithTimeout(ctx, fanoutTimeout)
	defer cancel()
	cs := clients(16)
	var mu sync.Mutex
	var lat []time.Duration
	sent := sync.Map{}
	var wg, up sync.WaitGroup
	const events = 20
	for w := 0; w < *watchers; w++ {
		wg.Add(1)
		up.Add(1)
		go func(k *kubernetes.Clientset) {
			defer wg.Done()
			wi, err := k.CoreV1().ConfigMaps(ns).Watch(watchCtx, metav1.ListOptions{LabelSelector: "fanout=yes"})
			up.Done()
			check(err)
			defer wi.Stop()
			for got := 0; got < events; {
				e, ok := <-wi.ResultChan()
				if !ok {
					return
				}
				cm, ok := e.Object.(*corev1.ConfigMap)
				if !ok || e.Type == "DELETED" {
					continue
				}
				if t, ok := sent.Load(cm.Name); ok {
					mu.Lock()
					lat = append(lat, time.Since(t.(time.Time)))
					mu.Unlock()
					got++
				}
			}
		}(cs[w%len(cs)])
	}
	up.Wait()
	waitForIdle()
	cpuAtStart = serverCPU()
	start := time.Now()
	stamp := start.UnixNano()
	for i := 0; i < events; i++ {
		name := fmt.Sprintf("fan-%d-%d", stamp, i)
		sent.Store(name, time.Now())
		_, err := k.CoreV1().ConfigMaps(ns).Create(ctx, &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Name: name, Labels: map[string]string{"fanout": "yes"}}, Data: map[string]string{"k": "v"}}, metav1.CreateOptions{})
		check(err)
		time.Sleep(100 * time.Millisecond)
	}
	wg.Wait()
	report("fanout", lat, time.Since(start), *watchers, int64(events**watchers-len(lat)))
	k.CoreV1().ConfigMaps(ns).DeleteCollection(ctx, metav1.DeleteOptions{}, metav1.ListOptions{LabelSelector: "fanout=yes"})
}
