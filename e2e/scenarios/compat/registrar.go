//go:build ignore

// Announces the driver of e2e/scenarios/csi to a node, as node-driver-registrar does. It is built in the module
// e2e/reference.
package main

import (
	"context"
	"log"
	"net"
	"os"

	"google.golang.org/grpc"
	api "k8s.io/kubelet/pkg/apis/pluginregistration/v1"
)

const socket = "/var/lib/kubelet/plugins_registry/dir.sock"

type registrar struct {
	api.UnimplementedRegistrationServer
}

func (registrar) GetInfo(context.Context, *api.InfoRequest) (*api.PluginInfo, error) {
	return &api.PluginInfo{
		Type:              api.CSIPlugin,
		Name:              "dir.example.com",
		Endpoint:          "/var/lib/kubelet/plugins/dir.sock",
		SupportedVersions: []string{"1.0.0"},
	}, nil
}

func (registrar) NotifyRegistrationStatus(context.Context, *api.RegistrationStatus) (*api.RegistrationStatusResponse, error) {
	return &api.RegistrationStatusResponse{}, nil
}

func main() {
	if err := os.RemoveAll(socket); err != nil {
		log.Fatal(err)
	}
	listener, err := net.Listen("unix", socket)
	if err != nil {
		log.Fatal(err)
	}
	server := grpc.NewServer()
	api.RegisterRegistrationServer(server, registrar{})
	log.Fatal(server.Serve(listener))
}
