// A webhook and an aggregated server for a pod, which misbehave as the path of the question says. Its certificate and key are in
// its own directory.
package main

import (
	"crypto/tls"
	"encoding/json"
	"io"
	"log"
	"net/http"
	"os"
	"strings"
)

func main() {
	http.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		var asked struct{ Request struct{ UID string } }
		json.NewDecoder(r.Body).Decode(&asked)
		response := map[string]any{"uid": asked.Request.UID, "allowed": true}
		switch r.URL.Path {
		case "/slow":
			<-r.Context().Done()
		case "/garbage":
			w.Write([]byte("<html>"))
			return
		case "/loop":
			// Another object of those that it is asked about.
			again(r, "POST", "/api/v1/namespaces/default/configmaps", `{"metadata": {"generateName": "again-"}}`)
			<-r.Context().Done()
		case "/patch":
			response["patchType"] = "JSONPatch"
			response["patch"] = []byte(`[{"op": "replace", "path": "/metadata/namespace", "value": "kube-system"}]`)
		}
		json.NewEncoder(w).Encode(map[string]any{"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response})
	})
	const things = "/apis/things.example.org/v1"
	http.HandleFunc(things, func(w http.ResponseWriter, r *http.Request) {
		io.WriteString(w, `{"kind": "APIResourceList", "resources": [{"name": "things", "kind": "Thing", "verbs": ["get"]}]}`)
	})
	http.HandleFunc(things+"/things/slow", func(w http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
	http.HandleFunc(things+"/things/loop", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		status, body := again(r, "GET", r.URL.Path, "")
		w.WriteHeader(status)
		w.Write(body)
	})
	log.Fatal(http.ListenAndServeTLS(":8443", "/hook/crt", "/hook/key", nil))
}

var client = http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, ForceAttemptHTTP2: true}}

// again asks the API server in its turn, for as long as it is waited for.
func again(r *http.Request, method, path, body string) (int, []byte) {
	token, _ := os.ReadFile("/var/run/secrets/kubernetes.io/serviceaccount/token")
	request, _ := http.NewRequestWithContext(r.Context(), method, "https://kubernetes.default.svc"+path, strings.NewReader(body))
	request.Header = http.Header{"Authorization": {"Bearer " + string(token)}, "Content-Type": {"application/json"}}
	answer, err := client.Do(request)
	if err != nil {
		return http.StatusBadGateway, nil
	}
	defer answer.Body.Close()
	text, _ := io.ReadAll(answer.Body)
	return answer.StatusCode, text
}
