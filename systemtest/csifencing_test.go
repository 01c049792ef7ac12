package systemtest

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	spec "github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cairn-storage/cairn/internal/testkit/csitest"
	"github.com/cairn-storage/cairn/internal/testkit/kubetest"
	"github.com/cairn-storage/cairn/rpc/csi"
)

const csiDriver = "csi.cairn-storage.github.io"

// startFencing runs a second controller, in this process, for which node web1 is unreachable.
func (s *csiCluster) startFencing(kube *kubetest.Server) spec.ControllerClient {
	t := s.t
	kube.SetNodes("Unknown", "web1")
	kube.SetNodes("True", "web2", "web3")
	config := csi.Config{Endpoint: s.Socket + "2", ClientFile: s.clientFile, Log: slog.New(slog.NewTextHandler(t.Output(), nil))}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error)
	go func() {
		done <- csi.ServeFencingController(ctx, config, csi.Fencing{After: 200 * time.Millisecond, Getenv: kube.Getenv, AccountDir: kube.AccountDir})
	}()
	conn, err := grpc.NewClient("unix://"+config.Endpoint, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithDefaultCallOptions(grpc.WaitForReady(true)))
	s.mustSucceed(err)
	t.Cleanup(func() {
		cancel()
		s.mustSucceed(errors.Join(conn.Close(), <-done))
	})
	return spec.NewControllerClient(conn)
}

func awaitKubernetes(t *testing.T, kube *kubetest.Server, want string) {
	t.Helper()
	csitest.Eventually(t, func() error {
		if got := kube.State(); got != want {
			return fmt.Errorf("the API server has %q, want %q", got, want)
		}
		return nil
	})
}

// The node has only lost the API server, so its pod could go on writing.
func TestCSIFencesUnreachableNode(t *testing.T) {
	withBlockDevices(t, func(t *testing.T) {
		s, kube := startCluster(t, 3).startCSI(), kubetest.Start(t)
		v := s.Create(csitest.Claim{Name: "db", MiB: 32, Capability: csitest.Capability(csitest.SingleNode, "")})
		web1, web2 := s.StartNode("web1"), s.StartNode("web2")
		path := web1.Mount(v)
		csitest.Must(t, csitest.WriteFile(filepath.Join(path, "before"), "committed"))
		kube.Attach(csiDriver, "db", v.ID, "web1")
		kube.PutPod(kubetest.Pod{Name: "db-0", Node: "web1", Claims: []string{"db"}})

		// The pod's deletion fails at first, so that the test sees the state just before it.
		deleting := make(chan struct{}, 1)
		kube.Admit(func(r *http.Request) bool {
			if r.Method == http.MethodDelete && strings.HasSuffix(r.URL.Path, "/db-0") && len(deleting) == 0 {
				deleting <- struct{}{}
			}
			return r.Method != http.MethodDelete
		})
		controller := s.startFencing(kube)
		select {
		case <-deleting:
		case <-time.After(csitest.Timeout):
			t.Fatalf("the pod is not deleted; the API server has %q", kube.State())
		}
		if err := csitest.WriteFile(filepath.Join(path, "after"), "lost"); err == nil {
			t.Error("the node can still write when its pod is deleted")
		}
		_, err := controller.ControllerPublishVolume(t.Context(), &spec.ControllerPublishVolumeRequest{VolumeId: v.ID, NodeId: "web1", VolumeCapability: v.Capability})
		csitest.ExpectError(t, err, codes.Unavailable, "is fenced")

		kube.Admit(nil)
		awaitKubernetes(t, kube, "")
		// Both nodes are this machine, which can have only one device for the volume.
		csitest.Must(t, errors.Join(web1.Unpublish(v, csitest.Pod), web1.Unstage(v)))
		csitest.ExpectFile(t, filepath.Join(web2.Mount(v), "before"), "committed")
		web2.Unmount(v)
	})
}

func TestCSIFencesOneNodeOfShare(t *testing.T) {
	t.Parallel()
	s, kube := startNFSCluster(t).startCSI(), kubetest.Start(t)
	web1, web2 := s.StartNode("web1", "--address", "192.0.2.1"), s.StartNode("web2", "--address", "192.0.2.2")
	// An operator's rule admits web1 to the share "open", so Cairn cannot fence that.
	want := map[string]string{}
	for name, c := range map[string]struct{ rule, nodes string }{"closed": {"198.51.100.0/24", "web2"}, "open": {"192.0.2.0/24", "web1 web2"}} {
		v := s.Create(csitest.Claim{Name: name, MiB: 64, Capability: csitest.Capability(csitest.ReadWriteMany, ""), Class: map[string]string{"protocol": "nfs"}})
		s.mustRun(nil, "access", "allow", v.ID, "ip", c.rule, "rw")
		want[v.ID] = c.nodes
		for _, node := range []*csitest.Node{web1, web2} {
			csitest.Must(t, node.Attach(v))
			kube.Attach(csiDriver, name, v.ID, node.ID)
			kube.PutPod(kubetest.Pod{Name: name + "-" + node.ID, Node: node.ID, Claims: []string{name}})
		}
	}
	s.startFencing(kube)
	awaitKubernetes(t, kube, "closed-web2 open-web1 open-web2 closed@web2 open@web1 open@web2")
	for id, nodes := range want {
		volume, err := s.ControllerGetVolume(t.Context(), &spec.ControllerGetVolumeRequest{VolumeId: id})
		if got := strings.Join(volume.GetStatus().GetPublishedNodeIds(), " "); err != nil || got != nodes {
			t.Errorf("nodes with access: %q, %v; want %q", got, err, nodes)
		}
	}
}
