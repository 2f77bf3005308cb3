//go:build ignore

// Command formats sorts the strings of ../formats.json into those that Kubernetes accepts and those that it rejects.
// Run it through `make update-kubernetes STEPS=formats`.
package main

import (
	"encoding/json"
	"log"
	"os"
	"slices"

	"k8s.io/kube-openapi/pkg/validation/strfmt"
)

func main() {
	input, err := os.ReadFile(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	var cases map[string][][]string
	if err := json.Unmarshal(input, &cases); err != nil {
		log.Fatal(err)
	}
	for format, texts := range cases {
		accepted, rejected := []string{}, []string{}
		for _, text := range slices.Concat(texts...) {
			// The API server ignores a format that it does not know.
			if !strfmt.Default.ContainsName(format) || strfmt.Default.Validates(format, text) {
				accepted = append(accepted, text)
			} else {
				rejected = append(rejected, text)
			}
		}
		cases[format] = [][]string{accepted, rejected}
	}
	encoder := json.NewEncoder(os.Stdout)
	encoder.SetIndent("", "  ")
	if err := encoder.Encode(cases); err != nil {
		log.Fatal(err)
	}
}
