package main

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/metadata"
)

const (
	pageSize    = "500"
	podsPerNode = 10
)

// listTest runs one of the tests that list pods.
func listTest(ctx context.Context, k *kubernetes.Clientset, test string) {
	pods := "/api/v1/namespaces/" + ns + "/pods"
	switch test {
	case "list1":
		run(test, 3, 1, func(k *kubernetes.Clientset, _ int) error { return listAll(ctx, k) })
	case "list":
		run(test, 24, 8, func(k *kubernetes.Clientset, _ int) error { return listAll(ctx, k) })
	case "relist":
		// The patch keeps a cached response from answering. It is part of the measurement.
		run(test, 3, 1, func(k *kubernetes.Clientset, _ int) error {
			body := fmt.Appendf(nil, `{"metadata":{"annotations":{"changed":"%d"}}}`, rand.Int())
			if _, err := k.CoreV1().Pods(ns).Patch(ctx, fmt.Sprintf("p-%06d", rand.Intn(*n)), types.MergePatchType, body, metav1.PatchOptions{}); err != nil {
				return err
			}
			return listAll(ctx, k)
		})
	case "metadata":
		client, err := metadata.NewForConfig(restConfig())
		check(err)
		resource := client.Resource(corev1.SchemeGroupVersion.WithResource("pods")).Namespace(ns)
		_, err = resource.Get(ctx, "p-000000", metav1.GetOptions{}) // keeps the TLS handshake out of the measurement
		check(err)
		run(test, 3, 1, func(*kubernetes.Clientset, int) error {
			l, err := resource.List(ctx, metav1.ListOptions{})
			if err != nil {
				return err
			}
			return expectCount(len(l.Items), *n)
		})
	case "pages":
		run(test, 3, 1, func(k *kubernetes.Clientset, _ int) error { return pages(ctx, k, pods, "application/json") })
	case "table":
		run(test, 3, 1, func(k *kubernetes.Clientset, _ int) error {
			return pages(ctx, k, pods, "application/json;as=Table;v=v1;g=meta.k8s.io")
		})
	case "select":
		run(test, 100, 4, func(k *kubernetes.Clientset, _ int) error {
			l, err := k.CoreV1().Pods(ns).List(ctx, metav1.ListOptions{LabelSelector: fmt.Sprint("i=", rand.Intn(*n))})
			if err != nil {
				return err
			}
			return expectCount(len(l.Items), 1)
		})
	case "field":
		listByNode(ctx, k)
	}
}

func listAll(ctx context.Context, k *kubernetes.Clientset) error {
	l, err := k.CoreV1().Pods(ns).List(ctx, metav1.ListOptions{})
	if err != nil {
		return err
	}
	return expectCount(len(l.Items), *n)
}

// listByNode lists one node's pods in all namespaces. The other tests' pods are unbound, so it adds its own meanwhile.
func listByNode(ctx context.Context, k *kubernetes.Clientset) {
	// Without the Node, the pod garbage collector would delete the pods.
	nd, err := k.CoreV1().Nodes().Create(ctx, &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "selected"}}, metav1.CreateOptions{})
	check(err)
	for i := range podsPerNode {
		p := pod(*n+i, "absent")
		p.Spec.NodeName = nd.Name
		_, err := k.CoreV1().Pods(ns).Create(ctx, p, metav1.CreateOptions{})
		check(err)
	}
	onNode := metav1.ListOptions{FieldSelector: "spec.nodeName=" + nd.Name}
	run("field", 100, 4, func(k *kubernetes.Clientset, _ int) error {
		l, err := k.CoreV1().Pods(metav1.NamespaceAll).List(ctx, onNode)
		if err != nil {
			return err
		}
		return expectCount(len(l.Items), podsPerNode)
	})
	for i := range podsPerNode {
		check(k.CoreV1().Pods(ns).Delete(ctx, fmt.Sprintf("p-%06d", *n+i), metav1.DeleteOptions{}))
	}
	check(k.CoreV1().Nodes().Delete(ctx, nd.Name, metav1.DeleteOptions{}))
}

// pages reads a collection to its end as JSON, and fails unless it has n objects.
func pages(ctx context.Context, k *kubernetes.Clientset, path, accept string) error {
	for next, seen := "", 0; ; {
		body, err := k.RESTClient().Get().AbsPath(path).Param("limit", pageSize).Param("continue", next).SetHeader("Accept", accept).DoRaw(ctx)
		if err != nil {
			return err
		}
		var page struct {
			Metadata    metav1.ListMeta
			Items, Rows []json.RawMessage
		}
		if err := json.Unmarshal(body, &page); err != nil {
			return err
		}
		seen += len(page.Items) + len(page.Rows)
		if next = page.Metadata.Continue; next == "" {
			return expectCount(seen, *n)
		}
	}
}

func expectCount(got, want int) error {
	if got != want {
		return fmt.Errorf("the list has %d objects, not %d", got, want)
	}
	return nil
}
