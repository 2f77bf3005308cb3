package main

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	coordv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
)

// node registers a hollow node with a lease, big enough for every pod.
func node(ctx context.Context, k *kubernetes.Clientset, i int) error {
	name := fmt.Sprintf("hollow-%05d", i)
	res := corev1.ResourceList{corev1.ResourceCPU: resource.MustParse("64"), corev1.ResourceMemory: resource.MustParse("256Gi"), corev1.ResourcePods: resource.MustParse("1000")}
	nd := &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: name, Labels: map[string]string{"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": fmt.Sprintf("z%d", i%3), "hollow": "yes"}}}
	nd.Status = corev1.NodeStatus{Capacity: res, Allocatable: res, Conditions: []corev1.NodeCondition{{Type: corev1.NodeReady, Status: corev1.ConditionTrue, Reason: "Hollow", LastHeartbeatTime: metav1.Now(), LastTransitionTime: metav1.Now()}}}
	got, err := k.CoreV1().Nodes().Create(ctx, nd, metav1.CreateOptions{})
	if err != nil {
		return err
	}
	got.Status = nd.Status
	if _, err = k.CoreV1().Nodes().UpdateStatus(ctx, got, metav1.UpdateOptions{}); err != nil {
		return err
	}
	now := metav1.NowMicro()
	d := int32(3600)
	_, err = k.CoordinationV1().Leases("kube-node-lease").Create(ctx, &coordv1.Lease{ObjectMeta: metav1.ObjectMeta{Name: name}, Spec: coordv1.LeaseSpec{HolderIdentity: &name, LeaseDurationSeconds: &d, RenewTime: &now}}, metav1.CreateOptions{})
	return err
}

// schedule creates n pods and waits until all are bound, seen on a watch; run the nodes test first.
func schedule(ctx context.Context, k *kubernetes.Clientset) {
	wi, err := k.CoreV1().Pods(ns).Watch(ctx, metav1.ListOptions{LabelSelector: "app=load"})
	check(err)
	base := serverCPU()
	start := time.Now()
	created := make([]time.Time, *n)
	done := make(chan []time.Duration)
	go func() {
		lat := []time.Duration{}
		seen := map[string]bool{}
		deadline := time.After(10 * time.Minute)
		for len(lat) < *n {
			select {
			case <-deadline:
				done <- lat
				return
			case e, ok := <-wi.ResultChan():
				if !ok {
					done <- lat
					return
				}
				p, ok := e.Object.(*corev1.Pod)
				if ok && p.Spec.NodeName != "" && !seen[p.Name] {
					seen[p.Name] = true
					var i int
					fmt.Sscanf(p.Name, "p-%d", &i)
					lat = append(lat, time.Since(created[i]))
				}
			}
		}
		done <- lat
	}()
	run("  create", *n, *c, func(k *kubernetes.Clientset, i int) error {
		p := pod(i, "default-scheduler")
		p.Spec.NodeSelector = map[string]string{"hollow": "yes"}
		p.Spec.Tolerations = []corev1.Toleration{{Operator: corev1.TolerationOpExists}}
		created[i] = time.Now()
		_, err := k.CoreV1().Pods(ns).Create(ctx, p, metav1.CreateOptions{})
		return err
	})
	lat := <-done
	cpuAtStart = base
	report("schedule", lat, time.Since(start), *c, int64(*n-len(lat)))
}

// ready creates real pods, waits for Ready on a watch, then deletes them and waits until they are gone.
func ready(ctx context.Context, k *kubernetes.Clientset) {
	wi, err := k.CoreV1().Pods(ns).Watch(ctx, metav1.ListOptions{LabelSelector: "app=load"})
	check(err)
	created := make([]time.Time, *n)
	start := time.Now()
	var mu sync.Mutex
	next := make(chan int, *n)
	for i := 0; i < *n; i++ {
		next <- i
	}
	close(next)
	readyCh := make([]chan struct{}, *n)
	goneCh := make([]chan struct{}, *n)
	for i := range readyCh {
		readyCh[i], goneCh[i] = make(chan struct{}), make(chan struct{})
	}
	go func() {
		rs, gs := map[int]bool{}, map[int]bool{}
		for e := range wi.ResultChan() {
			p, ok := e.Object.(*corev1.Pod)
			if !ok {
				continue
			}
			var i int
			if _, err := fmt.Sscanf(p.Name, "p-%d", &i); err != nil || i >= *n {
				continue
			}
			if e.Type == "DELETED" && !gs[i] {
				gs[i] = true
				close(goneCh[i])
			}
			for _, cd := range p.Status.Conditions {
				if cd.Type == corev1.PodReady && cd.Status == corev1.ConditionTrue && !rs[i] {
					rs[i] = true
					close(readyCh[i])
				}
			}
		}
	}()
	var up, down []time.Duration
	var wg sync.WaitGroup
	var failed int64
	for w := 0; w < *c; w++ {
		wg.Add(1)
		go func() {
			defer wg.Done()
			for i := range next {
				created[i] = time.Now()
				p, grace := pod(i, "default-scheduler"), int64(5)
				p.Spec.TerminationGracePeriodSeconds = &grace
				if _, err := k.CoreV1().Pods(ns).Create(ctx, p, metav1.CreateOptions{}); err != nil {
					atomic.AddInt64(&failed, 1)
					fmt.Println("  error:", err)
					continue
				}
				select {
				case <-readyCh[i]:
				case <-time.After(2 * time.Minute):
					atomic.AddInt64(&failed, 1)
					continue
				}
				d := time.Since(created[i])
				t := time.Now()
				k.CoreV1().Pods(ns).Delete(ctx, fmt.Sprintf("p-%06d", i), metav1.DeleteOptions{})
				select {
				case <-goneCh[i]:
				case <-time.After(2 * time.Minute):
					atomic.AddInt64(&failed, 1)
				}
				mu.Lock()
				up = append(up, d)
				down = append(down, time.Since(t))
				mu.Unlock()
			}
		}()
	}
	wg.Wait()
	if len(up) > 0 {
		report("ready", up, time.Since(start), *c, failed)
		report("gone", down, time.Since(start), *c, failed)
	} else {
		fmt.Println("ready: none of", *n, "pods became ready")
	}
}
