// Package widget is a small operator with an ordinary envtest suite, which runs against minik8s and kube-apiserver.
package widget

import (
	"context"
	"errors"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/conversion"
	"sigs.k8s.io/controller-runtime/pkg/webhook/admission"
)

type Widget struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata"`
	Spec              Spec   `json:"spec"`
	Status            Status `json:"status"`
}

type Spec struct {
	Color string `json:"color,omitempty"`
}

type Status struct {
	ObservedGeneration int64 `json:"observedGeneration,omitempty"`
}

func (*Widget) Hub() {}

func (w *Widget) DeepCopyObject() runtime.Object {
	return &Widget{w.TypeMeta, *w.ObjectMeta.DeepCopy(), w.Spec, w.Status}
}

type WidgetList struct {
	metav1.TypeMeta `json:",inline"`
	metav1.ListMeta `json:"metadata"`
	Items           []Widget `json:"items"`
}

func (l *WidgetList) DeepCopyObject() runtime.Object {
	copied := &WidgetList{TypeMeta: l.TypeMeta, ListMeta: *l.ListMeta.DeepCopy()}
	for _, item := range l.Items {
		copied.Items = append(copied.Items, *item.DeepCopyObject().(*Widget))
	}
	return copied
}

// WidgetV2 renames a field, so it needs the conversion webhook.
type WidgetV2 struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata"`
	Paint             string `json:"paint,omitempty"`
}

func (w *WidgetV2) DeepCopyObject() runtime.Object {
	return &WidgetV2{w.TypeMeta, *w.ObjectMeta.DeepCopy(), w.Paint}
}

func (w *WidgetV2) ConvertTo(hub conversion.Hub) error {
	v1 := hub.(*Widget)
	v1.ObjectMeta, v1.Spec.Color = w.ObjectMeta, w.Paint
	return nil
}

func (w *WidgetV2) ConvertFrom(hub conversion.Hub) error {
	v1 := hub.(*Widget)
	w.ObjectMeta, w.Paint = v1.ObjectMeta, v1.Spec.Color
	return nil
}

func AddToScheme(scheme *runtime.Scheme) {
	v1 := schema.GroupVersion{Group: "example.com", Version: "v1"}
	v2 := schema.GroupVersion{Group: "example.com", Version: "v2"}
	scheme.AddKnownTypes(v1, &Widget{}, &WidgetList{})
	scheme.AddKnownTypeWithName(v2.WithKind("Widget"), &WidgetV2{})
	metav1.AddToGroupVersion(scheme, v1)
	metav1.AddToGroupVersion(scheme, v2)
}

func SetupWithManager(manager ctrl.Manager) error {
	return errors.Join(
		ctrl.NewWebhookManagedBy(manager, &Widget{}).WithDefaulter(hooks{}).WithValidator(hooks{}).Complete(),
		ctrl.NewControllerManagedBy(manager).For(&Widget{}).Owns(&corev1.ConfigMap{}).
			Complete(reconciler{manager.GetClient()}),
	)
}

// reconciler keeps a ConfigMap with the color of each Widget.
type reconciler struct{ client.Client }

func (r reconciler) Reconcile(ctx context.Context, request ctrl.Request) (ctrl.Result, error) {
	widget := &Widget{}
	if err := r.Get(ctx, request.NamespacedName, widget); err != nil {
		return ctrl.Result{}, client.IgnoreNotFound(err)
	}
	child := &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Namespace: widget.Namespace, Name: widget.Name}}
	_, err := ctrl.CreateOrUpdate(ctx, r, child, func() error {
		child.Data = map[string]string{"color": widget.Spec.Color}
		return ctrl.SetControllerReference(widget, child, r.Scheme())
	})
	if err != nil {
		return ctrl.Result{}, err
	}
	widget.Status.ObservedGeneration = widget.Generation
	return ctrl.Result{}, r.Status().Update(ctx, widget)
}

type hooks struct{}

func (hooks) Default(_ context.Context, widget *Widget) error {
	if widget.Spec.Color == "" {
		widget.Spec.Color = "blue"
	}
	return nil
}

func (hooks) ValidateCreate(_ context.Context, widget *Widget) (admission.Warnings, error) {
	if widget.Spec.Color == "plaid" {
		return nil, errors.New("plaid is not a color")
	}
	return nil, nil
}

func (h hooks) ValidateUpdate(ctx context.Context, _, widget *Widget) (admission.Warnings, error) {
	return h.ValidateCreate(ctx, widget)
}

func (hooks) ValidateDelete(context.Context, *Widget) (admission.Warnings, error) {
	return nil, nil
}
