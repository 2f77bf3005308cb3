package widget

import (
	"io"
	"os"
	"path/filepath"
	"testing"

	. "github.com/onsi/gomega"
	authenticationv1 "k8s.io/api/authentication/v1"
	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/resource"
	"k8s.io/client-go/rest"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/envtest"
	metrics "sigs.k8s.io/controller-runtime/pkg/metrics/server"
	"sigs.k8s.io/controller-runtime/pkg/webhook"
)

func TestOperatorReconcilesAndServesWebhooks(t *testing.T) {
	env, ctx := operatorEnvironment(), t.Context()
	g, c := start(t, env)
	hooks := env.WebhookInstallOptions
	server := webhook.NewServer(webhook.Options{
		Host: hooks.LocalServingHost, Port: hooks.LocalServingPort, CertDir: hooks.LocalServingCertDir,
	})
	manager, err := ctrl.NewManager(env.Config, ctrl.Options{
		WebhookServer: server, Metrics: metrics.Options{BindAddress: "0"},
		LeaderElection: true, LeaderElectionID: "widgets", LeaderElectionNamespace: "default",
	})
	g.Expect(err).NotTo(HaveOccurred())
	g.Expect(SetupWithManager(manager)).To(Succeed())
	stopped := make(chan error)
	go func() { stopped <- manager.Start(ctx) }()
	t.Cleanup(func() { g.Expect(<-stopped).To(Succeed()) })
	g.Eventually(func() error { return server.StartedChecker()(nil) }).Should(Succeed())

	dryRun := func(color string) error {
		return c.Create(ctx, &Widget{ObjectMeta: named("a"), Spec: Spec{color}}, client.DryRunAll)
	}
	g.Eventually(dryRun).WithArguments("plaid").Should(MatchError(ContainSubstring("plaid is not a color")))
	g.Expect(dryRun("ultramarine")).To(Satisfy(apierrors.IsInvalid))

	widget, child := &Widget{ObjectMeta: named("a")}, &corev1.ConfigMap{ObjectMeta: named("a")}
	g.Expect(c.Create(ctx, widget)).To(Succeed())
	g.Eventually(reload(t, c, child)).Should(Succeed())
	g.Expect(child.Data).To(HaveKeyWithValue("color", "blue"))
	g.Eventually(func() (*Widget, error) { return widget, reload(t, c, widget)() }).
		Should(HaveField("Status.ObservedGeneration", int64(1)))
	g.Expect(c.Delete(ctx, child)).To(Succeed())
	g.Eventually(reload(t, c, child)).Should(Succeed())

	g.Expect(c.Create(ctx, &WidgetV2{ObjectMeta: named("b"), Paint: "red"})).To(Succeed())
	converted := &Widget{ObjectMeta: named("b")}
	g.Expect(reload(t, c, converted)()).To(Succeed())
	g.Expect(converted.Spec.Color).To(Equal("red"))
}

func TestOnlyTheAPIServerActs(t *testing.T) {
	env, ctx := &envtest.Environment{}, t.Context()
	g, c := start(t, env)
	pod, node, namespace := newPod(), &corev1.Node{ObjectMeta: named("a")}, &corev1.Namespace{ObjectMeta: named("a")}
	for _, object := range []client.Object{node, pod, namespace} {
		g.Expect(c.Create(ctx, object)).To(Succeed())
	}
	g.Expect(c.Delete(ctx, namespace)).To(Succeed())
	g.Consistently(reload(t, c, namespace), "1s").Should(Succeed())
	g.Expect(reload(t, c, pod)()).To(Succeed())
	g.Expect(pod.Status.Conditions).To(BeEmpty())
	g.Expect(pod.Spec.ServiceAccountName).To(BeEmpty())
	g.Expect(pod.Spec.Volumes).To(BeEmpty())
	g.Expect(node.Spec.Taints).To(ConsistOf(HaveField("Key", corev1.TaintNodeNotReady)))

	kinds := "services,serviceaccounts,secrets,storageclasses,ingressclasses,runtimeclasses,crds"
	stdout, _, err := env.ControlPlane.KubeCtl().Run("get", kinds, "--all-namespaces", "--output=name")
	g.Expect(err).NotTo(HaveOccurred())
	g.Expect(io.ReadAll(stdout)).To(BeEquivalentTo("service/kubernetes\n"))
}

func TestUsersAreAuthorized(t *testing.T) {
	env, ctx := &envtest.Environment{}, t.Context()
	env.ControlPlane.GetAPIServer().Configure().Append("enable-admission-plugins", "OwnerReferencesPermissionEnforcement")
	g, admin := start(t, env)
	grant := func(name, verb, resource string) {
		rule := rbacv1.PolicyRule{APIGroups: []string{""}, Verbs: []string{verb}, Resources: []string{resource}}
		g.Expect(admin.Create(ctx, &rbacv1.Role{ObjectMeta: named(name), Rules: []rbacv1.PolicyRule{rule}})).To(Succeed())
		g.Expect(admin.Create(ctx, &rbacv1.RoleBinding{
			ObjectMeta: named(name),
			RoleRef:    rbacv1.RoleRef{Kind: "Role", Name: name},
			Subjects:   []rbacv1.Subject{{Kind: "Group", Name: "editors"}},
		})).To(Succeed())
	}
	owner, child := newPod(), &corev1.ConfigMap{ObjectMeta: named("a")}
	g.Expect(admin.Create(ctx, owner)).To(Succeed())
	g.Expect(admin.Create(ctx, child)).To(Succeed())
	user := addUser(g, env, "jane", "staff", "editors")
	update := func() error { return user.Update(ctx, child) }
	g.Expect(update()).To(Satisfy(apierrors.IsForbidden))
	grant("update", "update", "configmaps")
	g.Eventually(update).Should(Succeed())

	g.Expect(ctrl.SetControllerReference(owner, child, admin.Scheme())).To(Succeed())
	g.Expect(update()).To(MatchError(ContainSubstring("delete")))
	grant("delete", "delete", "configmaps")
	g.Eventually(update).Should(MatchError(ContainSubstring("cannot set blockOwnerDeletion")))
	grant("finalize", "update", "pods/finalizers")
	g.Eventually(update).Should(Succeed())

	// The authorization mode is RBAC alone.
	node := addUser(g, env, "system:node:a", "system:nodes")
	g.Expect(node.List(ctx, &corev1.ServiceList{})).To(Satisfy(apierrors.IsForbidden))
}

func TestServiceAccountTokensAuthenticate(t *testing.T) {
	env, ctx := &envtest.Environment{}, t.Context()
	g, c := start(t, env)
	account := &corev1.ServiceAccount{ObjectMeta: named("robot")}
	g.Expect(c.Create(ctx, account)).To(Succeed())
	userOf := func(audiences ...string) (string, error) {
		request := &authenticationv1.TokenRequest{Spec: authenticationv1.TokenRequestSpec{Audiences: audiences}}
		g.Expect(c.SubResource("token").Create(ctx, account, request)).To(Succeed())
		config, review := rest.AnonymousClientConfig(env.Config), &authenticationv1.SelfSubjectReview{}
		config.BearerToken = request.Status.Token
		err := newClient(g, config).Create(ctx, review)
		return review.Status.UserInfo.Username, err
	}
	g.Expect(userOf()).To(Equal("system:serviceaccount:default:robot"))
	// envtest makes the server's URL the issuer.
	g.Expect(userOf(env.Config.Host)).To(Equal("system:serviceaccount:default:robot"))
	g.Expect(userOf("https://kubernetes.default.svc.cluster.local")).Error().To(Satisfy(apierrors.IsUnauthorized))
}

func TestAppendedFlagsTakeEffect(t *testing.T) {
	env, ctx, log := &envtest.Environment{}, t.Context(), filepath.Join(t.TempDir(), "audit.log")
	env.ControlPlane.GetAPIServer().Configure().
		Set("service-cluster-ip-range", "10.244.7.0/24,fd00:7::/112").
		Append("authorization-mode", "Node").
		Append("disable-admission-plugins", "StorageObjectInUseProtection,Priority", "NamespaceLifecycle,PodSecurity").
		Append("feature-gates", "WatchList=true").
		Append("runtime-config", "apps/v1=true").
		Append("audit-policy-file", "testdata/audit-policy.yaml").
		Append("audit-log-path", log).
		Append("v", "2")
	g, c := start(t, env)
	service := &corev1.Service{ObjectMeta: named("kubernetes")}
	g.Eventually(reload(t, addUser(g, env, "system:node:a", "system:nodes"), service)).Should(Succeed())
	g.Expect(service.Spec.ClusterIP).To(Equal("10.244.7.1"))

	claim := &corev1.PersistentVolumeClaim{ObjectMeta: named("audited-claim")}
	claim.Spec.AccessModes = []corev1.PersistentVolumeAccessMode{corev1.ReadWriteOnce}
	claim.Spec.Resources.Requests = corev1.ResourceList{"storage": resource.MustParse("1Gi")}
	g.Expect(c.Create(ctx, claim)).To(Succeed())
	g.Expect(claim.Finalizers).To(BeEmpty())
	g.Eventually(os.ReadFile).WithArguments(log).Should(ContainSubstring("audited-claim"))

	pod := newPod()
	pod.Namespace, pod.Spec.PriorityClassName = "missing", "missing"
	g.Expect(c.Create(ctx, pod)).To(Succeed())
	pod.Labels = map[string]string{"a": "b"}
	g.Expect(c.Update(ctx, pod)).To(Succeed())
	g.Expect(pod.Spec.Priority).To(BeNil())
}

func TestDataSurvivesAnAPIServerRestart(t *testing.T) {
	env := &envtest.Environment{}
	g, c := start(t, env)
	secret := &corev1.Secret{ObjectMeta: named("a")}
	g.Expect(c.Create(t.Context(), secret)).To(Succeed())
	g.Expect(env.ControlPlane.APIServer.Stop()).To(Succeed())
	g.Expect(env.ControlPlane.APIServer.Start()).To(Succeed())
	g.Expect(reload(t, addUser(g, env, "admin", "system:masters"), secret)()).To(Succeed())
}

func TestDryRunCreateIgnoresResourceVersion(t *testing.T) {
	g, c := start(t, &envtest.Environment{})
	pod := newPod()
	pod.ResourceVersion = "7"
	g.Expect(c.Create(t.Context(), pod)).To(MatchError(ContainSubstring("resourceVersion")))
	g.Expect(c.Create(t.Context(), pod, client.DryRunAll)).To(Succeed())
}

func TestCRDsCanBeUninstalled(t *testing.T) {
	env := operatorEnvironment()
	g, c := start(t, env)
	g.Expect(envtest.UninstallCRDs(env.Config, env.CRDInstallOptions)).To(Succeed())
	g.Eventually(reload(t, c, env.CRDs[0])).Should(Satisfy(apierrors.IsNotFound))
}

func newPod() *corev1.Pod {
	containers := []corev1.Container{{Name: "main", Image: "busybox"}}
	return &corev1.Pod{ObjectMeta: named("a"), Spec: corev1.PodSpec{Containers: containers}}
}
