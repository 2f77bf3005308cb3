package main

import (
	"bytes"
	"encoding/json"
	"io"
	"log"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"

	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/yaml"
	"k8s.io/client-go/kubernetes/scheme"
	"k8s.io/client-go/rest"
)

const recordAddress = "127.0.0.1:8001"

// record proxies plain HTTP to the server with the kubeconfig's credentials, and prints each request for -requests.
// The output has request bodies, including Secrets.
func record() {
	config := restConfig()
	server, err := url.Parse(config.Host)
	check(err)
	transport, err := rest.TransportFor(config)
	check(err)
	out := log.New(os.Stdout, "- ", 0)
	check(http.ListenAndServe(recordAddress, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Host != recordAddress || r.Header.Get("Origin") != "" || r.Header.Get("Upgrade") != "" {
			http.Error(w, "requests from browsers and connection upgrades are not proxied", http.StatusForbidden)
			return
		}
		recorded, err := readRequest(r)
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		proxy := httputil.NewSingleHostReverseProxy(server)
		proxy.Transport = transport
		proxy.ModifyResponse = func(response *http.Response) error {
			recorded.Status = response.StatusCode
			line, err := json.Marshal(recorded)
			out.Print(string(line))
			return err
		}
		proxy.ServeHTTP(w, r)
	})))
}

// readRequest leaves the body of r readable.
func readRequest(r *http.Request) (request, error) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return request{}, err
	}
	r.Body = io.NopCloser(bytes.NewReader(body))
	headers := map[string]string{}
	for _, name := range []string{"Accept", "Accept-Encoding", "Content-Type", "If-None-Match"} {
		if value := r.Header.Get(name); value != "" {
			headers[name] = value
		}
	}
	if headers["Content-Type"] == runtime.ContentTypeProtobuf {
		object, err := runtime.Decode(scheme.Codecs.UniversalDeserializer(), body)
		if err != nil {
			return request{}, err
		}
		if body, err = json.Marshal(object); err != nil {
			return request{}, err
		}
	} else if len(body) > 0 {
		if body, err = yaml.ToJSON(body); err != nil {
			return request{}, err
		}
	}
	return request{Line: r.Method + " " + r.RequestURI, Headers: headers, Body: body}, nil
}
