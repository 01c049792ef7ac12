package suite

import (
	"context"
	"fmt"
	"net"
	"os/exec"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	etcd "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/cairn-storage/cairn/chaos/local"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// freeAddresses returns n distinct unused loopback addresses.
func freeAddresses(b *testing.B, n int) (addresses []string) {
	b.Helper()
	for range n {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		mustSucceed(b, err)
		defer listener.Close()
		addresses = append(addresses, listener.Addr().String())
	}
	return addresses
}

// startEtcd starts three etcd members with default settings, and returns a client of the leader.
// ../etcd/go.mod pins the version.
func startEtcd(b *testing.B) *etcd.Client {
	b.Helper()
	program, addresses := buildProgram(b, "../etcd", "go.etcd.io/etcd/server/v3"), freeAddresses(b, 6)
	clients, peers := addresses[:3], addresses[3:]
	var members []string
	for i, peer := range peers {
		members = append(members, fmt.Sprintf("e%d=http://%s", i, peer))
	}
	for i := range members {
		server := exec.CommandContext(b.Context(), program, "--name", fmt.Sprint("e", i), "--data-dir", b.TempDir(), "--log-level", "error",
			"--listen-client-urls", "http://"+clients[i], "--advertise-client-urls", "http://"+clients[i],
			"--listen-peer-urls", "http://"+peers[i], "--initial-advertise-peer-urls", "http://"+peers[i], "--initial-cluster", strings.Join(members, ","))
		server.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		mustSucceed(b, server.Start())
		b.Cleanup(func() { _ = server.Wait() }) // Wait returns an error because the process was killed.
	}
	client, err := etcd.New(etcd.Config{Endpoints: clients, Logger: zap.NewNop()})
	mustSucceed(b, err)
	b.Cleanup(func() { mustSucceed(b, client.Close()) })
	mustSucceed(b, local.Await(b.Context(), "a leader of etcd", func(ctx context.Context) (bool, error) {
		for _, address := range clients {
			status, err := client.Status(ctx, address)
			if err != nil {
				return false, err
			}
			if status.Leader == status.Header.MemberId {
				client.SetEndpoints(address)
				return true, nil
			}
		}
		return false, nil
	}))
	return client
}

// etcdComparison holds clients of etcd and Cairn that use the same keys. In Cairn, a key is a share
// ID and the value is the share's description.
type etcdComparison struct {
	etcd   *etcd.Client
	shares cairnv1.ShareServiceClient
	keys   []string
	writes atomic.Int64
}

func (v *etcdComparison) keyForCall(n int) string { return v.keys[max(n, -n)%len(v.keys)] }

// nextValue returns a unique 256-byte value.
func (v *etcdComparison) nextValue() string { return fmt.Sprintf("%0256d", v.writes.Add(1)) }

func (v *etcdComparison) etcdPut(ctx context.Context, n int) error {
	_, err := v.etcd.Put(ctx, v.keyForCall(n), v.nextValue())
	return err
}

func (v *etcdComparison) etcdGet(ctx context.Context, n int) error {
	_, err := v.etcd.Get(ctx, v.keyForCall(n))
	return err
}

func (v *etcdComparison) updateShare(ctx context.Context, n int) error {
	_, err := v.shares.UpdateShare(ctx, &cairnv1.UpdateShareRequest{Share: v.keyForCall(n), Description: new(v.nextValue())})
	return err
}

func (v *etcdComparison) getShare(ctx context.Context, n int) error {
	_, err := v.shares.GetShare(ctx, &cairnv1.GetShareRequest{Share: v.keyForCall(n)})
	return err
}

// benchAgainstEtcd compares three Cairn processes with three etcd processes. Each system is
// accessed at its leader through its own client library.
func (r *report) benchAgainstEtcd(b *testing.B) {
	peer, s := startEtcd(b), startServers(b, 3, "", noopPools)
	v := &etcdComparison{etcd: peer, shares: s.leaderClient().Shares(), keys: s.createShares(512)}
	s.awaitSharesAvailable()
	for _, write := range []func(context.Context, int) error{v.etcdPut, v.updateShare} {
		_, err := runLoad(b.Context(), manyClients, len(v.keys), write)
		mustSucceed(b, err)
	}
	compare := func(what string, clients, calls int, want goal, theirs, ours workload) {
		b.Run(fmt.Sprint(what, "-", clients), func(b *testing.B) {
			samples := measureInterleaved(b, clients, calls, func() {}, theirs, ours)
			one := compareRates(fmt.Sprintf("%s, %s", what, formatClientCount(clients)), samples[1], "etcd", samples[0])
			one.goal, one.missAnchor, one.isGuarded = want, "against-etcd", clients >= manyClients
			r.addRow(one)
		})
	}
	loads := []struct {
		clients, calls int
		changes        goal
	}{{1, 500, goalAtLeast(1.2)}, {16, 2500, goalAtLeast(1.2)}, {128, 8000, goalAtLeast(3)}, {512, 10_000, goalAtLeast(3)}}
	for _, l := range loads {
		compare("committed change", l.clients, l.calls, l.changes, newConstantWorkload(v.etcdPut), newConstantWorkload(v.updateShare))
	}
	for _, l := range loads {
		compare("linearizable get", l.clients, 2*l.calls, goalAtLeast(3), newConstantWorkload(v.etcdGet), newConstantWorkload(v.getShare))
	}
}
