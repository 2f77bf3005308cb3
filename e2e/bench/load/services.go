package main

import (
	"context"
	"fmt"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
)

// service creates service i without a selector, and its endpoint slice.
func service(ctx context.Context, k *kubernetes.Clientset, i int) error {
	s := &corev1.Service{ObjectMeta: metav1.ObjectMeta{Name: fmt.Sprintf("svc-%05d", i), Namespace: ns}, Spec: corev1.ServiceSpec{Ports: []corev1.ServicePort{{Name: "http", Port: 80}}}}
	if _, err := k.CoreV1().Services(ns).Create(ctx, s, metav1.CreateOptions{}); err != nil {
		return err
	}
	_, err := k.DiscoveryV1().EndpointSlices(ns).Create(ctx, slice(i, 0), metav1.CreateOptions{})
	return err
}

// slice returns the EndpointSlice of service i. A nonzero which changes the address of its first endpoint.
func slice(i, which int) *discoveryv1.EndpointSlice {
	name, port, proto, ready := fmt.Sprintf("svc-%05d", i), int32(80), corev1.ProtocolTCP, true
	portName := "http"
	ep := func(last int) discoveryv1.Endpoint {
		return discoveryv1.Endpoint{Addresses: []string{fmt.Sprintf("10.244.%d.%d", i/100%200, 2+(i%100)*2+last)}, Conditions: discoveryv1.EndpointConditions{Ready: &ready}}
	}
	first := ep(0)
	if which != 0 {
		first.Addresses[0] = fmt.Sprintf("10.244.%d.%d", 200+which%50, 2+which%250)
	}
	return &discoveryv1.EndpointSlice{ObjectMeta: metav1.ObjectMeta{Name: name, Namespace: ns, Labels: map[string]string{"kubernetes.io/service-name": name}},
		AddressType: discoveryv1.AddressTypeIPv4, Endpoints: []discoveryv1.Endpoint{first, ep(1)}, Ports: []discoveryv1.EndpointPort{{Name: &portName, Port: &port, Protocol: &proto}}}
}

// flip changes one endpoint of one service at a time: the proxies' metrics show when the change reaches the kernel.
func flip(ctx context.Context, k *kubernetes.Clientset) {
	for i := 1; i <= 100; i++ {
		_, err := k.DiscoveryV1().EndpointSlices(ns).Update(ctx, slice(0, i), metav1.UpdateOptions{})
		check(err)
		time.Sleep(50 * time.Millisecond)
	}
	fmt.Println("flip       100 changes of one endpoint made")
}
