//go:build lab

package lab_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/x509"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	nbd "github.com/cairn-storage/cairn/drivers/nbd/client"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestLabFullZpoolsCanBeLeft overwrites a volume until its snapshot has filled both of its zpools.
func TestLabFullZpoolsCanBeLeft(t *testing.T) {
	const dataMiB, freeMiB = 16, 10
	s := &lan{operator: &operator{T: t}, servers: 2, startedAt: time.Now(), timeoutScale: defaultTimeoutScale}
	zpools := []string{"labn1", "labn2"}
	for _, name := range zpools {
		createSyncZpool(t, name)
	}
	s.createNetwork()
	s.startServers(enterNetworkOnly, func(server *local.Server) string {
		return fmt.Sprintf("driver = \"zfs\"\n[pool.zfs]\ndataset = \"lab%s\"\n[nbd]\nlisten = \"0.0.0.0:10809\"\n", server.Name)
	})
	s.runCLI("volume", "create", "db", "--size", "32MiB", "--type", "mirrored", "--replicas", "2", "--timeout", "5m")
	url := strings.TrimSpace(s.runCLI("volume", "attach", "db", "--host", "web1"))
	ca, err := s.cluster.CA()
	mustSucceed(t, err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	connect := func() *nbd.Client {
		host, err := nbd.Dial(t.Context(), url, roots, 5*time.Minute)
		mustSucceed(t, err)
		t.Cleanup(func() { host.Conn().Close() })
		return host
	}
	writer, data := connect(), make([]byte, 1<<20)
	writeAll := func() error {
		_, err := rand.Read(data)
		for i := int64(0); i < dataMiB && err == nil; i++ {
			err = writer.Write(data, i<<20)
		}
		return errors.Join(err, writer.Flush())
	}
	mustSucceed(t, writeAll())
	s.runCLI("snapshot", "create", "volume/db", "old", "--timeout", "5m")
	for _, name := range zpools {
		runCommand(t, "sh", "-ec", `zfs create -o reservation=$(($(zfs get -Hpo value available $0) - $1)) $0/filler`, name, fmt.Sprint(freeMiB<<20))
	}
	s.logPhase("snapshot")
	written := make(chan error, 1)
	go func() { written <- writeAll() }()
	api, err := s.cluster.API()
	mustSucceed(t, err)
	mustSucceed(t, local.Await(t.Context(), "the volume's condition", func(ctx context.Context) (bool, error) {
		health, err := api.Cluster().GetHealth(ctx, &cairnv1.GetHealthRequest{})
		if len(written) > 0 {
			err = local.Fatal(errors.Join(errors.New("the writes have not waited"), <-written))
		}
		return strings.Contains(health.String(), "hosts cannot write new data"), err
	}))
	s.logPhase("full")
	got := make([]byte, len(data))
	mustSucceed(t, connect().Read(got, 0))
	s.runCLI("snapshot", "delete", "volume/db", "old", "--timeout", "5m")
	s.logPhase("snapshot deleted")
	if mustSucceed(t, <-written); !bytes.Equal(got, data) {
		t.Error("the read on full pools has returned wrong data")
	}
	if events := s.runCLI("events"); strings.Contains(events, "out_of_sync") {
		t.Errorf("a mirror was ejected:\n%s", events)
	}
}
