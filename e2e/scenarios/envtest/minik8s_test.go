package widget

// run.sh leaves the tests named TestMinik8s* out of the run against kube-apiserver.

import (
	"fmt"
	"testing"

	. "github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/envtest"
)

func TestMinik8sCollectsGarbageAndDeletesNamespaces(t *testing.T) {
	t.Setenv("MINIK8S_ENVTEST_CONTROLLERS", "garbagecollector,namespace")
	g, c := start(t, &envtest.Environment{CRDDirectoryPaths: []string{"testdata/crd.yaml"}, Scheme: withoutConversion()})
	ctx := t.Context()
	owner, child := &Widget{ObjectMeta: named("a")}, &corev1.ConfigMap{ObjectMeta: named("a")}
	g.Expect(c.Create(ctx, owner)).To(Succeed())
	g.Expect(ctrl.SetControllerReference(owner, child, c.Scheme())).To(Succeed())
	g.Expect(c.Create(ctx, child)).To(Succeed())
	g.Expect(c.Delete(ctx, owner)).To(Succeed())
	g.Eventually(reload(t, c, child)).Should(Satisfy(apierrors.IsNotFound))

	namespace, pod := &corev1.Namespace{ObjectMeta: named("a")}, newPod()
	pod.Namespace = namespace.Name
	g.Expect(c.Create(ctx, namespace)).To(Succeed())
	g.Expect(c.Create(ctx, pod)).To(Succeed())
	g.Expect(c.Delete(ctx, namespace)).To(Succeed())
	g.Eventually(reload(t, c, namespace)).Should(Satisfy(apierrors.IsNotFound))
	g.Expect(reload(t, c, pod)()).To(Satisfy(apierrors.IsNotFound))
}

func TestMinik8sInstancesAreIndependent(t *testing.T) {
	for index := range 16 {
		t.Run(fmt.Sprint(index), func(t *testing.T) {
			t.Parallel()
			g, c := start(t, &envtest.Environment{})
			g.Expect(c.Create(t.Context(), newPod())).To(Succeed())
		})
	}
}

// withoutConversion returns a scheme for which envtest configures no conversion webhook.
func withoutConversion() *runtime.Scheme {
	return runtime.NewScheme()
}
