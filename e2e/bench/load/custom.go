package main

import (
	"context"
	"fmt"
	"time"

	"k8s.io/client-go/kubernetes"
)

// kube-apiserver delays creates while a definition is less than five seconds old.
const minDefinitionAge = 6 * time.Second

const definition = `{"apiVersion":"apiextensions.k8s.io/v1","kind":"CustomResourceDefinition","metadata":{"name":"backups.load.example"},
"spec":{"group":"load.example","scope":"Namespaced","names":{"kind":"Backup","plural":"backups"},"versions":[{"name":"v1","served":true,"storage":true,
"schema":{"openAPIV3Schema":{"type":"object","properties":{"spec":{"type":"object",
"x-kubernetes-validations":[{"rule":"self.min <= self.max"},{"rule":"self.targets.all(t, t.url.startsWith('s3://'))"}],
"properties":{"min":{"type":"integer","default":1},"max":{"type":"integer"},"schedule":{"type":"string","pattern":"^[0-9* /]+$"},
"targets":{"type":"array","maxItems":16,"items":{"type":"object","required":["url"],"properties":{"url":{"type":"string","maxLength":200},"keep":{"type":"integer","default":7}}}}}}}}}}]}}`

var definitionCreated time.Time

// createDefinition runs before the first test, so that the definition ages during the tests that precede custom.
func createDefinition(ctx context.Context, k *kubernetes.Clientset) {
	check(post(ctx, k, "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition))
	definitionCreated = time.Now()
}

// custom creates n custom resources, and lists them in pages.
func custom(ctx context.Context) {
	backups := "/apis/load.example/v1/namespaces/" + ns + "/backups"
	time.Sleep(minDefinitionAge - time.Since(definitionCreated))
	run("custom", *n, *c, func(k *kubernetes.Clientset, i int) error {
		return post(ctx, k, backups, fmt.Sprintf(`{"apiVersion":"load.example/v1","kind":"Backup","metadata":{"name":"b-%d"},
				"spec":{"max":%d,"schedule":"%d * * * *","targets":[{"url":"s3://a/%d"},{"url":"s3://b/%d"}]}}`, i, 1+i, i%60, i, i))
	})
	run("custompages", 3, 1, func(k *kubernetes.Clientset, _ int) error { return pages(ctx, k, backups, "application/json") })
}

func post(ctx context.Context, k *kubernetes.Clientset, path, body string) error {
	_, err := k.RESTClient().Post().AbsPath(path).SetHeader("Content-Type", "application/json").SetHeader("Accept", "application/json").Body([]byte(body)).DoRaw(ctx)
	return err
}
