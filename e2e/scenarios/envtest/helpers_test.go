package widget

import (
	"io"
	"os"
	"testing"
	"time"

	. "github.com/onsi/gomega"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes/scheme"
	"k8s.io/client-go/rest"
	"k8s.io/klog/v2/textlogger"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/envtest"
)

func TestMain(m *testing.M) {
	AddToScheme(scheme.Scheme)
	ctrl.SetLogger(textlogger.NewLogger(textlogger.NewConfig(textlogger.Output(io.Discard))))
	os.Exit(m.Run())
}

// operatorEnvironment has the CRD and the webhooks.
func operatorEnvironment() *envtest.Environment {
	return &envtest.Environment{
		CRDDirectoryPaths:     []string{"testdata/crd.yaml"},
		ErrorIfCRDPathMissing: true,
		WebhookInstallOptions: envtest.WebhookInstallOptions{Paths: []string{"testdata/webhooks.yaml"}},
	}
}

// start runs env until the test ends, and returns an administrator's client.
func start(t *testing.T, env *envtest.Environment) (*WithT, client.Client) {
	g := NewWithT(t)
	g.SetDefaultEventuallyTimeout(30 * time.Second)
	g.Expect(env.Start()).Error().NotTo(HaveOccurred())
	t.Cleanup(func() { g.Expect(env.Stop()).To(Succeed()) })
	return g, newClient(g, env.Config)
}

func newClient(g *WithT, config *rest.Config) client.Client {
	c, err := client.New(config, client.Options{})
	g.Expect(err).NotTo(HaveOccurred())
	return c
}

func addUser(g *WithT, env *envtest.Environment, name string, groups ...string) client.Client {
	user, err := env.AddUser(envtest.User{Name: name, Groups: groups}, &rest.Config{QPS: -1})
	g.Expect(err).NotTo(HaveOccurred())
	return newClient(g, user.Config())
}

func named(name string) metav1.ObjectMeta {
	return metav1.ObjectMeta{Namespace: "default", Name: name}
}

// reload returns a function that reads object again, for Eventually.
func reload(t *testing.T, c client.Client, object client.Object) func() error {
	return func() error { return c.Get(t.Context(), client.ObjectKeyFromObject(object), object) }
}
