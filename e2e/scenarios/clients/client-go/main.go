// A controller as people write it with controller-runtime, and one who uses it. Each shop, a ConfigMap, has a
// Deployment that is applied by the controller that leads; another one waits for its turn. KUBECONFIG says of which
// cluster.
package main

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/wait"
	appsapply "k8s.io/client-go/applyconfigurations/apps/v1"
	coreapply "k8s.io/client-go/applyconfigurations/core/v1"
	metaapply "k8s.io/client-go/applyconfigurations/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/log"
	"sigs.k8s.io/controller-runtime/pkg/log/zap"
	"sigs.k8s.io/controller-runtime/pkg/metrics/server"
)

const patience = 30 * time.Second

// Opens shops, and says who did.
type opener struct {
	client.Client
	name string
}

func (o *opener) Reconcile(ctx context.Context, request ctrl.Request) (ctrl.Result, error) {
	var shop corev1.ConfigMap
	if err := o.Get(ctx, request.NamespacedName, &shop); err != nil {
		return ctrl.Result{}, client.IgnoreNotFound(err)
	}
	// Every namespace has a config map that is none.
	if shop.Labels["shop"] != "yes" {
		return ctrl.Result{}, nil
	}
	labels := map[string]string{"shop": shop.Name}
	owner := metaapply.OwnerReference().WithAPIVersion("v1").WithKind("ConfigMap").WithName(shop.Name).
		WithUID(shop.UID).WithController(true)
	pod := coreapply.PodTemplateSpec().WithLabels(labels).
		WithSpec(coreapply.PodSpec().WithContainers(coreapply.Container().WithName("till").WithImage("busybox")))
	deployment := appsapply.Deployment(shop.Name, shop.Namespace).WithOwnerReferences(owner).
		WithAnnotations(map[string]string{"opened-by": o.name}).
		WithSpec(appsapply.DeploymentSpec().WithReplicas(0).WithTemplate(pod).
			WithSelector(metaapply.LabelSelector().WithMatchLabels(labels)))
	return ctrl.Result{}, o.Apply(ctx, deployment, client.FieldOwner("opener"), client.ForceOwnership)
}

// Starts a controller, which works once it leads.
func start(ctx context.Context, config *rest.Config, name string) (ctrl.Manager, error) {
	release := 2 * time.Second
	renew, retry := release*3/4, release/8
	manager, err := ctrl.NewManager(config, ctrl.Options{
		LeaderElection: true, LeaderElectionID: "opener", LeaderElectionNamespace: "default",
		LeaseDuration: &release, RenewDeadline: &renew, RetryPeriod: &retry, LeaderElectionReleaseOnCancel: true,
		Metrics: server.Options{BindAddress: "0"},
	})
	if err != nil {
		return nil, err
	}
	build := ctrl.NewControllerManagedBy(manager).Named(name).For(&corev1.ConfigMap{}).Owns(&appsv1.Deployment{})
	if err := build.Complete(&opener{manager.GetClient(), name}); err != nil {
		return nil, err
	}
	go func() {
		if err := manager.Start(ctx); err != nil {
			fmt.Fprintln(os.Stderr, name, err)
		}
	}()
	return manager, nil
}

func until(ctx context.Context, what string, holds func(context.Context) (bool, error)) error {
	if err := wait.PollUntilContextTimeout(ctx, 20*time.Millisecond, patience, true, holds); err != nil {
		return fmt.Errorf("no %s: %w", what, err)
	}
	return nil
}

func run(ctx context.Context) error {
	config, err := ctrl.GetConfig()
	if err != nil {
		return err
	}
	first, end := context.WithCancel(ctx)
	defer end()
	leader, err := start(first, config, "first")
	if err != nil {
		return err
	}
	select {
	case <-leader.Elected():
	case <-time.After(patience):
		return fmt.Errorf("nobody leads")
	}
	second, err := start(ctx, config, "second")
	if err != nil {
		return err
	}

	// The customer speaks protobuf, where controllers speak JSON.
	binary := rest.CopyConfig(config)
	binary.ContentType, binary.AcceptContentTypes = runtime.ContentTypeProtobuf, runtime.ContentTypeProtobuf
	customer, err := kubernetes.NewForConfig(binary)
	if err != nil {
		return err
	}
	shops, deployments := customer.CoreV1().ConfigMaps("default"), customer.AppsV1().Deployments("default")
	shop := &corev1.ConfigMap{
		ObjectMeta: metav1.ObjectMeta{Name: "corner", Labels: map[string]string{"shop": "yes"}},
		BinaryData: map[string][]byte{"till": {0, 255}},
	}
	if shop, err = shops.Create(ctx, shop, metav1.CreateOptions{}); err != nil {
		return err
	}
	openedBy := func(name string) func(context.Context) (bool, error) {
		return func(ctx context.Context) (bool, error) {
			found, err := deployments.Get(ctx, "corner", metav1.GetOptions{})
			return err == nil && found.Annotations["opened-by"] == name, client.IgnoreNotFound(err)
		}
	}
	if err := until(ctx, "opened shop", openedBy("first")); err != nil {
		return err
	}
	fmt.Println("opened")

	// Somebody else applies what the controller has, and is told so.
	theirs := appsapply.Deployment("corner", "default").WithSpec(appsapply.DeploymentSpec().WithReplicas(3))
	_, err = deployments.Apply(ctx, theirs, metav1.ApplyOptions{FieldManager: "thief"})
	if !apierrors.IsConflict(err) || !strings.Contains(err.Error(), `conflict with "opener"`) {
		return fmt.Errorf("no conflict: %v", err)
	}
	fmt.Println("refused")

	// Once the leader has gone, the one who waited brings back what is deleted.
	end()
	if err := deployments.Delete(ctx, "corner", metav1.DeleteOptions{}); err != nil {
		return err
	}
	if err := until(ctx, "second leader", openedBy("second")); err != nil {
		return err
	}
	var seen corev1.ConfigMap
	if err := second.GetCache().Get(ctx, client.ObjectKeyFromObject(shop), &seen); err != nil {
		return err
	}
	if string(seen.BinaryData["till"]) != "\x00\xff" || seen.ResourceVersion != shop.ResourceVersion {
		return fmt.Errorf("the cache has %v", seen)
	}
	fmt.Println("opened again")
	return nil
}

func main() {
	log.SetLogger(zap.New(zap.WriteTo(os.Stderr)))
	if err := run(ctrl.SetupSignalHandler()); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}
