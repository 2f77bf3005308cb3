package main

import (
	"context"
	"encoding/base64"
	"fmt"
	"math/rand"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
)

// An app is a Deployment with its ReplicaSet, Service and pods. The number of namespaces is fixed, so that a request
// for one namespace grows with the cluster.
const (
	fillNamespaces = 10
	podsPerApp     = 10
	appsPerNode    = 5
	// Each app has one Helm release Secret, of about the size that a small chart has.
	releaseBytes = 8 << 10
)

// fill creates a cluster of n running pods. No controller may be running: it writes what they and the kubelets would.
func fill(ctx context.Context) {
	if *n%podsPerApp != 0 {
		check(fmt.Errorf("fill: -n must be a multiple of %d", podsPerApp))
	}
	run("namespaces", fillNamespaces, *c, func(k *kubernetes.Clientset, i int) error { return fillNamespace(ctx, k, i) })
	run("nodes", nodeCount(), *c, func(k *kubernetes.Clientset, i int) error { return node(ctx, k, i) })
	run("apps", *n/podsPerApp, *c, func(k *kubernetes.Clientset, i int) error { return fillApp(ctx, k, i) })
}

func nodeCount() int             { return max(1, *n/podsPerApp/appsPerNode) }
func nodeName(i int) string      { return fmt.Sprintf("hollow-%05d", i%nodeCount()) }
func namespaceName(i int) string { return fmt.Sprint("team-", i%fillNamespaces) }

func fillNamespace(ctx context.Context, k *kubernetes.Clientset, i int) error {
	namespace := &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: namespaceName(i)}}
	if _, err := k.CoreV1().Namespaces().Create(ctx, namespace, metav1.CreateOptions{}); err != nil {
		return err
	}
	account := &corev1.ServiceAccount{ObjectMeta: metav1.ObjectMeta{Name: "default"}}
	_, err := k.CoreV1().ServiceAccounts(namespace.Name).Create(ctx, account, metav1.CreateOptions{})
	return err
}

func fillApp(ctx context.Context, k *kubernetes.Clientset, app int) error {
	name, namespace := fmt.Sprintf("app-%05d", app), namespaceName(app)
	labels := map[string]string{"app": name}
	meta := metav1.ObjectMeta{Name: name, Labels: labels}
	selector := &metav1.LabelSelector{MatchLabels: labels}
	template := corev1.PodTemplateSpec{ObjectMeta: metav1.ObjectMeta{Labels: labels}, Spec: pod(app*podsPerApp, "").Spec}

	service := &corev1.Service{ObjectMeta: meta,
		Spec: corev1.ServiceSpec{Selector: labels, Ports: []corev1.ServicePort{{Name: "http", Port: 80}}}}
	if _, err := k.CoreV1().Services(namespace).Create(ctx, service, metav1.CreateOptions{}); err != nil {
		return err
	}
	if _, err := k.CoreV1().Secrets(namespace).Create(ctx, releaseSecret(name, app), metav1.CreateOptions{}); err != nil {
		return err
	}
	deployment := &appsv1.Deployment{ObjectMeta: meta,
		Spec: appsv1.DeploymentSpec{Replicas: new(int32(podsPerApp)), Selector: selector, Template: template}}
	deployment, err := k.AppsV1().Deployments(namespace).Create(ctx, deployment, metav1.CreateOptions{})
	if err != nil {
		return err
	}
	meta.OwnerReferences = controlledBy(deployment, "Deployment")
	replicaSet := &appsv1.ReplicaSet{ObjectMeta: meta,
		Spec: appsv1.ReplicaSetSpec{Replicas: deployment.Spec.Replicas, Selector: selector, Template: template}}
	if replicaSet, err = k.AppsV1().ReplicaSets(namespace).Create(ctx, replicaSet, metav1.CreateOptions{}); err != nil {
		return err
	}
	for i := range podsPerApp {
		if err := fillPod(ctx, k, replicaSet, app*podsPerApp+i); err != nil {
			return err
		}
	}
	return createEvents(ctx, k, deployment, "Deployment", "ScalingReplicaSet")
}

func fillPod(ctx context.Context, k *kubernetes.Clientset, owner *appsv1.ReplicaSet, i int) error {
	p := pod(i, "")
	p.Namespace, p.Labels["app"], p.Spec.NodeName = owner.Namespace, owner.Name, nodeName(i)
	p.OwnerReferences = controlledBy(owner, "ReplicaSet")
	pods := k.CoreV1().Pods(p.Namespace)
	p, err := pods.Create(ctx, p, metav1.CreateOptions{})
	if err != nil {
		return err
	}
	setRunning(p, i)
	if _, err := pods.UpdateStatus(ctx, p, metav1.UpdateOptions{FieldManager: "kubelet"}); err != nil {
		return err
	}
	// Events expire, so only a recently started pod has any.
	if i%podsPerApp != 0 {
		return nil
	}
	return createEvents(ctx, k, p, "Pod", "Scheduled", "Pulled", "Created", "Started")
}

func setRunning(p *corev1.Pod, i int) {
	now, status, r := metav1.Now(), &p.Status, rand.New(rand.NewSource(int64(i)))
	status.Phase, status.StartTime = corev1.PodRunning, &now
	status.PodIP = fmt.Sprintf("10.%d.%d.%d", 128+i>>16, i>>8&255, i&255)
	status.Conditions = nil
	for _, condition := range []corev1.PodConditionType{corev1.PodReadyToStartContainers, corev1.PodInitialized,
		corev1.PodReady, corev1.ContainersReady, corev1.PodScheduled} {
		status.Conditions = append(status.Conditions,
			corev1.PodCondition{Type: condition, Status: corev1.ConditionTrue, LastTransitionTime: now})
	}
	for _, container := range p.Spec.Containers {
		status.ContainerStatuses = append(status.ContainerStatuses, corev1.ContainerStatus{
			Name: container.Name, Image: container.Image, Ready: true, Started: new(true),
			ImageID:     fmt.Sprintf("sha256:%x", randomBytes(r, 32)),
			ContainerID: fmt.Sprintf("containerd://%x", randomBytes(r, 32)),
			State:       corev1.ContainerState{Running: &corev1.ContainerStateRunning{StartedAt: now}}})
	}
}

func createEvents(ctx context.Context, k *kubernetes.Clientset, object metav1.Object, kind string, reasons ...string) error {
	involved := corev1.ObjectReference{Kind: kind, Namespace: object.GetNamespace(), Name: object.GetName(), UID: object.GetUID()}
	for i, reason := range reasons {
		event := &corev1.Event{ObjectMeta: metav1.ObjectMeta{Name: fmt.Sprintf("%s.%d", involved.Name, i)},
			InvolvedObject: involved, Type: corev1.EventTypeNormal, Source: corev1.EventSource{Component: "load"},
			Reason: reason, Message: fmt.Sprintf("%s: %s %s/%s", reason, kind, involved.Namespace, involved.Name),
			Count: 1, FirstTimestamp: metav1.Now(), LastTimestamp: metav1.Now()}
		if _, err := k.CoreV1().Events(involved.Namespace).Create(ctx, event, metav1.CreateOptions{}); err != nil {
			return err
		}
	}
	return nil
}

func releaseSecret(name string, seed int) *corev1.Secret {
	return &corev1.Secret{
		ObjectMeta: metav1.ObjectMeta{Name: "sh.helm.release.v1." + name + ".v1",
			Labels: map[string]string{"name": name, "owner": "helm", "status": "deployed", "version": "1"}},
		Type: "helm.sh/release.v1", Data: map[string][]byte{"release": releaseData(seed)}}
}

// releaseData stands for a Helm release, which is compressed data in base64. Helm cannot decode it.
func releaseData(seed int) []byte {
	return base64.StdEncoding.AppendEncode(nil, randomBytes(rand.New(rand.NewSource(int64(seed))), releaseBytes/4*3))
}

func controlledBy(owner metav1.Object, kind string) []metav1.OwnerReference {
	return []metav1.OwnerReference{*metav1.NewControllerRef(owner, appsv1.SchemeGroupVersion.WithKind(kind))}
}

func randomBytes(r *rand.Rand, count int) []byte {
	data := make([]byte, count)
	r.Read(data)
	return data
}
