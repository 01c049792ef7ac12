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

// freeAddresses returns n different ones on the loopback network.
func freeAddresses(b *testing.B, n int) (addresses []string) {
	b.Helper()
	for range n {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		check(b, err)
		defer listener.Close()
		addresses = append(addresses, listener.Addr().String())
	}
	return addresses
}

// startEtcd runs three members of the version in ../etcd/go.mod, with their default settings, and returns a client of the leader.
func startEtcd(b *testing.B) *etcd.Client {
	b.Helper()
	program, addresses := build(b, "../etcd", "go.etcd.io/etcd/server/v3"), freeAddresses(b, 6)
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
		check(b, server.Start())
		b.Cleanup(func() { _ = server.Wait() }) // it was killed
	}
	client, err := etcd.New(etcd.Config{Endpoints: clients, Logger: zap.NewNop()})
	check(b, err)
	b.Cleanup(func() { check(b, client.Close()) })
	check(b, local.Await(b.Context(), "a leader of etcd", func(ctx context.Context) (bool, error) {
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

// rivals hold the same keys: as identifiers of shares in Cairn, whose descriptions are the values.
type rivals struct {
	etcd   *etcd.Client
	shares cairnv1.ShareServiceClient
	keys   []string
	writes atomic.Int64
}

func (v *rivals) key(n int) string { return v.keys[max(n, -n)%len(v.keys)] }

// value has 256 bytes, and is new each time.
func (v *rivals) value() string { return fmt.Sprintf("%0256d", v.writes.Add(1)) }

func (v *rivals) put(ctx context.Context, n int) error {
	_, err := v.etcd.Put(ctx, v.key(n), v.value())
	return err
}

func (v *rivals) get(ctx context.Context, n int) error {
	_, err := v.etcd.Get(ctx, v.key(n))
	return err
}

func (v *rivals) update(ctx context.Context, n int) error {
	_, err := v.shares.UpdateShare(ctx, &cairnv1.UpdateShareRequest{Share: v.key(n), Description: new(v.value())})
	return err
}

func (v *rivals) getShare(ctx context.Context, n int) error {
	_, err := v.shares.GetShare(ctx, &cairnv1.GetShareRequest{Share: v.key(n)})
	return err
}

// etcd compares three processes of Cairn with three of etcd, each through its own client and at its leader.
func (r *report) etcd(b *testing.B) {
	peer, s := startEtcd(b), startServers(b, 3, "", noPools)
	v := &rivals{etcd: peer, shares: s.leader().Shares(), keys: s.createAll(512)}
	s.awaitAvailable()
	for _, write := range []func(context.Context, int) error{v.put, v.update} {
		_, err := load(b.Context(), many, len(v.keys), write)
		check(b, err)
	}
	compare := func(what string, clients, calls int, want goal, theirs, ours thing) {
		b.Run(fmt.Sprint(what, "-", clients), func(b *testing.B) {
			samples := turns(b, clients, calls, func() {}, theirs, ours)
			one := versus(fmt.Sprintf("%s, %s", what, clientsText(clients)), samples[1], "etcd", samples[0])
			one.goal, one.why, one.guarded = want, "against-etcd", clients >= many
			r.result(one)
		})
	}
	loads := []struct {
		clients, calls int
		changes        goal
	}{{1, 500, atLeast(1.2)}, {16, 2500, atLeast(1.2)}, {128, 8000, atLeast(3)}, {512, 10_000, atLeast(3)}}
	for _, l := range loads {
		compare("committed change", l.clients, l.calls, l.changes, always(v.put), always(v.update))
	}
	for _, l := range loads {
		compare("linearizable get", l.clients, 2*l.calls, atLeast(3), always(v.get), always(v.getShare))
	}
}
