//go:build ignore

// Runs cert-manager's controller, webhook or cainjector, as the program's name selects. It replaces cert-manager's
// entry points, which are nested modules: see e2e/scenarios/addons/README.md. The only issuers are SelfSigned and CA.
// It imports an internal package, so build.sh compiles it inside a copy of cert-manager's module.
package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/cert-manager/cert-manager/internal/webhook"
	"github.com/cert-manager/cert-manager/pkg/controller"
	"github.com/cert-manager/cert-manager/pkg/controller/cainjector"
	"github.com/cert-manager/cert-manager/pkg/webhook/options"
	"github.com/spf13/pflag"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/klog/v2"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/healthz"
	"sigs.k8s.io/controller-runtime/pkg/manager"
	metrics "sigs.k8s.io/controller-runtime/pkg/metrics/server"

	_ "github.com/cert-manager/cert-manager/pkg/controller/certificaterequests/approver"
	_ "github.com/cert-manager/cert-manager/pkg/controller/certificaterequests/ca"
	_ "github.com/cert-manager/cert-manager/pkg/controller/certificaterequests/selfsigned"
	_ "github.com/cert-manager/cert-manager/pkg/controller/certificates/issuing"
	_ "github.com/cert-manager/cert-manager/pkg/controller/certificates/keymanager"
	_ "github.com/cert-manager/cert-manager/pkg/controller/certificates/readiness"
	_ "github.com/cert-manager/cert-manager/pkg/controller/certificates/requestmanager"
	_ "github.com/cert-manager/cert-manager/pkg/controller/certificates/trigger"
	_ "github.com/cert-manager/cert-manager/pkg/controller/issuers"
	_ "github.com/cert-manager/cert-manager/pkg/issuer/ca"
	_ "github.com/cert-manager/cert-manager/pkg/issuer/selfsigned"
)

// cert-manager's defaults.
const (
	workers       = 5
	leaseDuration = 60 * time.Second
	renewDeadline = 40 * time.Second
	retryPeriod   = 15 * time.Second
)

func main() {
	ctrl.SetLogger(klog.Background())
	if err := run(ctrl.SetupSignalHandler(), filepath.Base(os.Args[0])); err != nil {
		klog.Exit(err)
	}
}

func run(ctx context.Context, program string) error {
	switch program {
	case "controller":
		return runController(ctx)
	case "webhook":
		return runWebhook(ctx)
	case "cainjector":
		return runCAInjector(ctx)
	}
	return fmt.Errorf("unknown program %q: use controller, webhook or cainjector", program)
}

func runController(ctx context.Context) error {
	mgr, err := newManager("cert-manager-controller")
	if err != nil {
		return err
	}
	factory, err := controller.NewContextFactory(ctx, controller.ContextOptions{})
	if err != nil {
		return err
	}
	for name, construct := range controller.Known() {
		instance, err := construct(factory)
		if err != nil {
			return fmt.Errorf("create the controller %s: %w", name, err)
		}
		runnable := func(ctx context.Context) error { return instance.Run(workers, ctx) }
		if err := mgr.Add(manager.RunnableFunc(runnable)); err != nil {
			return err
		}
	}
	shared, err := factory.Build()
	if err != nil {
		return err
	}
	shared.SharedInformerFactory.Start(ctx.Done())
	shared.KubeSharedInformerFactory.Start(ctx.Done())
	return mgr.Start(ctx)
}

func runWebhook(ctx context.Context) error {
	config, err := options.NewWebhookConfiguration()
	if err != nil {
		return err
	}
	options.AddConfigFlags(pflag.CommandLine, config)
	pflag.Parse()
	server, err := webhook.NewCertManagerWebhookServer(ctrl.Log, *config)
	if err != nil {
		return err
	}
	return server.Run(ctx)
}

func runCAInjector(ctx context.Context) error {
	mgr, err := newManager("cert-manager-cainjector-leader-election")
	if err != nil {
		return err
	}
	setup := cainjector.SetupOptions{EnabledReconcilersFor: map[string]bool{
		cainjector.MutatingWebhookConfigurationName:   true,
		cainjector.ValidatingWebhookConfigurationName: true,
	}}
	if err := cainjector.RegisterAllInjectors(ctx, mgr, setup); err != nil {
		return err
	}
	return mgr.Start(ctx)
}

// newManager uses the Lease and the ports of the Helm chart.
func newManager(lease string) (ctrl.Manager, error) {
	config := ctrl.GetConfigOrDie()
	// The cainjector takes its field manager from this.
	config.UserAgent = "cert-manager"
	// It watches only the metadata of Secrets, and does not retry if a second cache lacks a new one.
	cache := client.CacheOptions{DisableFor: []client.Object{&corev1.Secret{}}}
	mgr, err := ctrl.NewManager(config, ctrl.Options{
		Client:                  client.Options{Cache: &cache},
		Metrics:                 metrics.Options{BindAddress: ":9402"},
		LeaderElection:          true,
		LeaderElectionID:        lease,
		LeaderElectionNamespace: "kube-system",
		LeaseDuration:           new(leaseDuration),
		RenewDeadline:           new(renewDeadline),
		RetryPeriod:             new(retryPeriod),
		HealthProbeBindAddress:  ":9403",
		LivenessEndpointName:    "/livez",
	})
	if err != nil {
		return nil, err
	}
	return mgr, mgr.AddHealthzCheck("ping", healthz.Ping)
}
