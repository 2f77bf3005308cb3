package main

import (
	"fmt"
	"math/rand"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
)

// pod returns a typical pod. It stays Pending if no scheduler has the given name.
func pod(i int, scheduler string) *corev1.Pod {
	p := replica(i, scheduler)
	if *varied {
		vary(p, rand.New(rand.NewSource(int64(i / *replicas))))
	}
	return p
}

func replica(i int, scheduler string) *corev1.Pod {
	return &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Name: fmt.Sprintf("p-%06d", i), Namespace: ns, Labels: map[string]string{"app": "load", "shard": fmt.Sprint(i % 10), "i": fmt.Sprint(i)},
			Annotations: map[string]string{"example.com/note": "a typical annotation of some sixty characters, more or less, here"}},
		Spec: corev1.PodSpec{SchedulerName: scheduler, Containers: []corev1.Container{{Name: "c", Image: *image,
			Command:   []string{"sh", "-c", "trap 'exit 0' TERM; sleep 1000000 & wait"},
			Env:       []corev1.EnvVar{{Name: "A", Value: "1"}, {Name: "B", Value: "2"}},
			Resources: corev1.ResourceRequirements{Requests: corev1.ResourceList{corev1.ResourceCPU: resource.MustParse("1m"), corev1.ResourceMemory: resource.MustParse("1Mi")}}}},
			TerminationGracePeriodSeconds: new(int64)}}
}

// vary gives a pod one to three containers with their own images, variables, ports, probes and mounts.
func vary(p *corev1.Pod, r *rand.Rand) {
	word := func() string { return fmt.Sprintf("w%x", r.Int63n(1<<36)) }
	p.Labels["app.kubernetes.io/name"], p.Labels["pod-template-hash"] = word(), word()
	p.Annotations["example.com/note"] = word() + " " + word() + " " + word()
	p.Spec.Volumes = []corev1.Volume{{Name: "config", VolumeSource: corev1.VolumeSource{
		ConfigMap: &corev1.ConfigMapVolumeSource{LocalObjectReference: corev1.LocalObjectReference{Name: word()}}}}}
	p.Spec.Containers = nil
	for n := 1 + r.Intn(4)/2 + r.Intn(6)/5; n > 0; n-- {
		port := int32(1024 + r.Intn(60000))
		c := corev1.Container{Name: word(), Image: "registry.example/" + word() + ":" + word(), Args: []string{"--" + word()},
			Ports:          []corev1.ContainerPort{{Name: fmt.Sprint("http", n), ContainerPort: port}},
			VolumeMounts:   []corev1.VolumeMount{{Name: "config", MountPath: "/etc/" + word()}},
			ReadinessProbe: &corev1.Probe{ProbeHandler: corev1.ProbeHandler{HTTPGet: &corev1.HTTPGetAction{Path: "/" + word(), Port: intstr.FromInt32(port)}}},
			Resources: corev1.ResourceRequirements{Requests: corev1.ResourceList{
				corev1.ResourceCPU:    *resource.NewMilliQuantity(1+r.Int63n(9), resource.DecimalSI),
				corev1.ResourceMemory: *resource.NewQuantity((1+r.Int63n(64))<<20, resource.BinarySI)}}}
		for e := 2 + r.Intn(10); e > 0; e-- {
			c.Env = append(c.Env, corev1.EnvVar{Name: word(), Value: word()})
		}
		p.Spec.Containers = append(p.Spec.Containers, c)
	}
}
