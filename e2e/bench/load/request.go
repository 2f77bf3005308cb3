package main

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strings"

	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer/protobuf"
	"k8s.io/client-go/kubernetes/scheme"
)

// A request is one that a real client has sent.
type request struct {
	// The method, a space, and the path with its query.
	Line    string            `json:"request"`
	Headers map[string]string `json:"headers"`
	// Kept as JSON, even if it is sent as protobuf.
	Body json.RawMessage `json:"body,omitempty"`
	// The expected status code, by default 200.
	Status int `json:"status"`
	// The component that serves the request, if a control plane alone cannot.
	Needs string `json:"needs,omitempty"`
}

// A JSON list has its metadata within this many bytes, so the rest needs no parsing.
const listHeadBytes = 1024

var continueField = regexp.MustCompile(`"continue":"([^"]+)"`)

// build replaces the request's variables, and encodes its body.
func (r request) build(host string, variables *strings.Replacer) (*http.Request, error) {
	body := []byte(variables.Replace(string(r.Body)))
	if r.Headers["Content-Type"] == runtime.ContentTypeProtobuf {
		object, err := runtime.Decode(scheme.Codecs.UniversalDeserializer(), body)
		if err != nil {
			return nil, err
		}
		if body, err = runtime.Encode(protobuf.NewSerializer(scheme.Scheme, scheme.Scheme), object); err != nil {
			return nil, err
		}
	}
	method, uri, _ := strings.Cut(variables.Replace(r.Line), " ")
	built, err := http.NewRequest(method, host+uri, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	for name, value := range r.Headers {
		built.Header.Set(name, value)
	}
	return built, nil
}

// sendPages sends a request, and those for any further pages. It returns the size of the uncompressed responses.
func sendPages(client *http.Client, r *http.Request, status int) (total int64, err error) {
	for {
		size, next, err := send(client, r, status)
		total += size
		if err != nil || next == "" {
			return total, err
		}
		query := r.URL.Query()
		query.Set("continue", next)
		query.Del("resourceVersion")
		r = r.Clone(r.Context())
		r.URL.RawQuery = query.Encode()
	}
}

// send returns the size of the uncompressed response, and its continue token.
func send(client *http.Client, r *http.Request, status int) (size int64, next string, err error) {
	response, err := client.Do(r)
	if err != nil {
		return 0, "", err
	}
	defer response.Body.Close()
	if response.StatusCode != status {
		text, _ := io.ReadAll(io.LimitReader(response.Body, listHeadBytes))
		return 0, "", fmt.Errorf("the status is %d, not %d: %q", response.StatusCode, status, text)
	}
	query := r.URL.Query()
	var body io.Reader = response.Body
	if response.Header.Get("Content-Encoding") == "gzip" {
		if body, err = gzip.NewReader(body); err != nil {
			return 0, "", err
		}
	}
	switch {
	case query.Has("sendInitialEvents"):
		size, err = readInitialEvents(body)
	case !query.Has("limit"):
		size, err = io.Copy(io.Discard, body)
	case response.Header.Get("Content-Type") == runtime.ContentTypeProtobuf:
		size, next, err = readProtobufPage(body)
	default:
		size, next, err = readJSONPage(body)
	}
	return size, next, err
}

// readInitialEvents reads a JSON watch up to the bookmark that ends its initial events.
func readInitialEvents(body io.Reader) (size int64, err error) {
	for events := bufio.NewReader(body); ; {
		event, err := events.ReadBytes('\n')
		if err != nil {
			return size, fmt.Errorf("the watch ended during its initial events: %w", err)
		}
		size += int64(len(event))
		if bytes.Contains(event, []byte("k8s.io/initial-events-end")) {
			return size, nil
		}
	}
}

func readProtobufPage(body io.Reader) (size int64, next string, err error) {
	data, err := io.ReadAll(body)
	if err != nil {
		return 0, "", err
	}
	list, err := runtime.Decode(scheme.Codecs.UniversalDeserializer(), data)
	if err != nil {
		return 0, "", err
	}
	next, err = meta.NewAccessor().Continue(list)
	return int64(len(data)), next, err
}

var itemsBeforeMetadata = regexp.MustCompile(`^\{[^{]*"items":`)

func readJSONPage(body io.Reader) (size int64, next string, err error) {
	head, err := io.ReadAll(io.LimitReader(body, listHeadBytes))
	if err != nil {
		return 0, "", err
	}
	if len(head) == listHeadBytes && itemsBeforeMetadata.Match(head) {
		return 0, "", fmt.Errorf("cannot follow the pages of a list that has its items before its metadata")
	}
	if match := continueField.FindSubmatch(head); match != nil {
		next = string(match[1])
	}
	size, err = io.Copy(io.Discard, body)
	return int64(len(head)) + size, next, err
}
