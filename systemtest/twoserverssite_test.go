package systemtest

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	wires "github.com/cairn-storage/cairn/chaos/network"
	"github.com/cairn-storage/cairn/internal/testkit/busyclient"
	"github.com/cairn-storage/cairn/internal/testkit/sitefault"
	apiclient "github.com/cairn-storage/cairn/rpc/client"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	siteTimeout  = 9 * time.Minute        // for the test of one site
	siteInterval = 200 * time.Millisecond // between two operations of a client
)

// busySite has two servers and a witness on a bridge, and the busy clients of package busyclient.
type busySite struct {
	*volumeShareCluster
	parts sitefault.Site
	busy  *busyclient.Set
	// isFirstFault is set while one part of a site has failed that was intact before.
	isFirstFault bool
	hasLostPower bool // a server has, since the site was last intact
}

// withBusySite runs body on a healthy site, and then verifies what the clients have written.
func withBusySite(t *testing.T, hasCable bool, body func(s *busySite)) {
	t.Helper()
	skipUnlessVolumeSharesRun(t)
	if err := busyclient.CheckMachine(); err != nil {
		t.Skip(err)
	}
	bridge := func(t *testing.T) (*wires.Network, error) { return createBridge(t, 3) }
	withNetworkOf(t, local.Config{Executable: binary, NBDHost: "0.0.0.0"}, siteTimeout+30*time.Second, bridge, func(t *testing.T, n *networkCluster) {
		ctx, cancel := context.WithTimeout(t.Context(), siteTimeout)
		defer cancel()
		s := &busySite{volumeShareCluster: &volumeShareCluster{n, ctx}, parts: sitefault.Site{HasCable: hasCable}}
		s.startMachines()
		var err error
		s.busy, err = busyclient.Start(ctx, busyclient.Config{
			Cluster: s.Cluster, FirstAddress: netip.MustParsePrefix(serviceAddress + bridgeBits), Dir: t.TempDir(), Interval: siteInterval,
			VolumeType: cairn.PairType, ShareType: cairn.PairShareType, Files: int(siteTimeout / siteInterval),
		})
		s.mustSucceed(err)
		s.awaitGoals()
		body(s)
		s.mustSucceed(s.busy.Stop(ctx))
	})
}

func (s *busySite) startMachines() {
	for range sitefault.Servers() {
		server, err := s.Prepare()
		s.mustSucceed(err)
		text, err := os.ReadFile(server.File)
		s.mustSucceed(err)
		// libnfs cannot reclaim its files, so a longer grace period would only slow the test down.
		s.mustSucceed(os.WriteFile(server.File, append(text, "[nfs]\nserver = \"ganesha\"\ngrace = \"3s\"\n[smb]\n"...), 0o600))
	}
	s.mustSucceed(s.Start(s.ctx, 2))
	witness, err := s.Prepare()
	s.mustSucceed(err)
	s.mustSucceed(s.JoinAsWitness(s.ctx, witness))
	s.mustSucceed(s.AwaitVoters(s.ctx, 3))
	if s.parts.HasCable {
		s.mustSucceed(s.wires.ConnectCable(s.ctx, 1, 2))
		s.mustRun(nil, "cluster", "network", "set", wires.CableSubnet)
	}
}

// toggle breaks a part that works, and repairs one that has failed. Links drop packets silently, and
// so does a machine without power.
func (s *busySite) toggle(part sitefault.Part) {
	s.isFirstFault = len(s.parts.Failed) == 0
	s.parts.Toggle(part)
	s.hasLostPower = s.hasLostPower && !s.isFirstFault || !s.parts.HasPower("n1") || !s.parts.HasPower("n2")
	s.t.Logf("failed parts: %v", s.parts.Failed)
	for _, server := range s.Servers() {
		state := map[bool]string{true: "up", false: "down"}[s.parts.HasPower(server.Name) && s.parts.HasPort(server.Name)]
		s.mustSucceed(execCommand("ip", "link", "set", "to-"+server.Name, state))
	}
	for _, server := range s.Servers() {
		rules := []string{"add table inet site", "add chain inet site in { type filter hook input priority 0; }", "flush chain inet site in"}
		for _, other := range s.Servers() {
			if other != server && !s.parts.HasLAN(server.Name, other.Name) {
				rules = append(rules, "add rule inet site in iifname out ip saddr "+other.Host+" drop")
			}
		}
		if !s.parts.HasWorkingCable() || !s.parts.HasPower("n1") || !s.parts.HasPower("n2") {
			rules = append(rules, "add rule inet site in iifname "+wires.CableInterface+" drop")
		}
		s.runNft(server, strings.Join(rules, "; "))
	}
	if server := s.Server(string(part)); server != nil && s.parts.HasPower(server.Name) {
		s.mustSucceed(server.Start())
	} else if server != nil {
		s.mustSucceed(server.Kill())
		s.mustSucceed(server.ChangeBootID())
	}
}

// reachableServers returns the storage nodes that clients reach.
func (s *busySite) reachableServers() (all []*local.Server) {
	for _, name := range sitefault.Servers() {
		if s.parts.HasPower(name) && s.parts.HasPort(name) {
			all = append(all, s.Server(name))
		}
	}
	return all
}

var errNoLeader = errors.New("reaches no leader")

// awaitGoals waits until health is right, and each client is served that must be.
func (s *busySite) awaitGoals() {
	s.t.Helper()
	// Health names a repaired link until it has worked for two minutes.
	s.waitUntil(3*time.Minute, fmt.Sprint("the goals without ", s.parts.Failed), func(ctx context.Context) (bool, error) {
		ctx, cancel := context.WithTimeout(ctx, 2*attemptTimeout)
		defer cancel()
		// If both servers reach only the witness, one of them cannot reach the leader.
		mayLackLeader := !s.parts.AreServersConnected() && s.parts.HasMajority("n1") && s.parts.HasMajority("n2")
		for _, server := range s.reachableServers() {
			if err := s.checkServer(ctx, server); errors.Is(err, errNoLeader) && mayLackLeader {
				mayLackLeader = false
			} else if err != nil {
				return false, fmt.Errorf("%s: %w", server.Name, err)
			}
		}
		return true, nil
	})
}

func (s *busySite) checkServer(ctx context.Context, server *local.Server) error {
	api, err := s.API(server)
	if err != nil {
		return err
	}
	health, err := api.Cluster().GetHealth(ctx, &cairnv1.GetHealthRequest{})
	if err != nil {
		return err
	}
	if health.GetHealth() == string(cairn.HealthHealthy) && len(s.parts.Failed) > 0 {
		return fmt.Errorf("reports that the cluster is %s", health.GetHealth())
	}
	if !s.parts.HasMajority(server.Name) {
		return nil
	}
	if slices.ContainsFunc(health.GetConditions(), func(c *cairnv1.Condition) bool { return c.GetReason() == string(cairn.ReasonNoLeader) }) {
		return errNoLeader
	}
	for _, client := range s.busy.Clients {
		response, err := api.Shares().GetShare(ctx, &cairnv1.GetShareRequest{Share: client.Share})
		if err != nil {
			return err
		}
		if err := s.checkClient(ctx, server, client, response.GetShare()); err != nil {
			return fmt.Errorf("%s: %w; health: %v", client.Name, err, health.GetConditions())
		}
	}
	if len(s.parts.Failed) == 0 && health.GetHealth() != string(cairn.HealthHealthy) {
		return fmt.Errorf("reports %v", health.GetConditions())
	}
	return nil
}

// checkClient checks a share as a server with a majority sees it.
func (s *busySite) checkClient(ctx context.Context, server *local.Server, client *busyclient.Client, share *cairnv1.Share) error {
	var inSync []string
	for _, r := range share.GetReplicas() {
		if r.GetState() != string(cairn.ReplicaOutOfSync) {
			inSync = append(inSync, r.GetNode())
		}
	}
	able := s.parts.AbleServers(func(name string) bool { return s.isFirstFault || slices.Contains(inSync, name) })
	isSingleCopy := func(c *cairnv1.Condition) bool { return c.GetReason() == string(cairn.ReasonSingleCopy) }
	switch isConnected := s.parts.AreServersConnected(); {
	case isConnected && len(inSync) != 2, !isConnected && len(inSync) == 2:
		return fmt.Errorf("is in sync on %v", inSync)
	case !slices.ContainsFunc(able, s.parts.HasPort):
		return nil
	case apiclient.HasFencedHosts(share) && s.hasLostPower && !s.isFirstFault:
		// The only current copy has lost its power. QEMU has flushed each write, so it may continue.
		_, err := s.RunAt(ctx, []*local.Server{server}, "volume", "reattach", share.GetId(), "--yes")
		return errors.Join(errors.New("its host is fenced"), err)
	case !isConnected && !slices.ContainsFunc(share.GetConditions(), isSingleCopy):
		return fmt.Errorf("has one copy, but the conditions %v", share.GetConditions())
	}
	return client.AwaitProgress(ctx, 2)
}

// assignRoles moves the leadership, and the active replicas of all clients.
func (s *busySite) assignRoles(leader, primary string) {
	s.t.Helper()
	for _, client := range s.busy.Clients {
		if share := (&replicatedShare{s.cluster, client.Share, ""}); share.activeServer().Name != primary {
			s.mustRun(nil, "share", "promote", client.Share, "--to", primary)
		}
	}
	s.waitUntil(time.Minute, leader+" to lead", func(ctx context.Context) (bool, error) {
		current, err := s.Leader(ctx)
		if err == nil && current.Name != leader {
			_, err = s.Run(ctx, "cluster", "leader", "transfer", leader)
		}
		return current == s.Server(leader), err
	})
	s.awaitGoals()
}
