package systemtest

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	wires "github.com/cairn-storage/cairn/chaos/network"
)

// Rules that spare the clients cause no warning. Then one node drops the ports of all protocols.
func TestFirewallOnClientPorts(t *testing.T) {
	t.Parallel()
	skipWithoutTenantPrograms(t, "tgtd")
	withCustomNetwork(t, bridgeOfThree, func(t *testing.T, n *networkCluster) {
		s := startNFSFailoverFixture(t, n, "[smb]\n[iscsi]\nserver = \"tgt\"\n")
		s.writeRecords(1)
		old := s.activeServer()
		n.awaitPortProbes(old, 2)

		client := n.startHTTPClient(old)
		for _, server := range n.Servers() {
			n.filterInput(server, fromNodes()+" tcp dport 445 drop")
		}
		n.filterInput(old, fromNodes()+" tcp dport 7452 drop")
		n.awaitPortProbes(old, 6)
		if o := n.runCLI("events", "--project", "*"); o.code != 0 || strings.Contains(o.stdout, "no longer reach") {
			t.Fatalf("want no report while clients are served, got:\n%s%s", o.stdout, o.stderr)
		}
		for _, server := range n.Servers() {
			n.runNft(server, "delete table inet test")
		}
		client.stopAndWait()
		n.awaitPortProbes(old, 2)

		old, startedAt := s.activeServer(), time.Now()
		n.filterInput(old, "iifname out tcp dport { 445, 2049, 3260, 7452, 10809 } drop")
		s.awaitActiveReplicaMoved(old)
		t.Logf("from the rule to the handover: %s", time.Since(startedAt).Round(time.Millisecond))
		s.writeRecords(1)
		s.expectRecordReadable(0)
		awaitFailures := func(want int) {
			n.waitUntil(time.Minute, fmt.Sprint(want, " blocked ports"), func(context.Context) (bool, error) {
				out := n.runCLI("status", "--all").stdout
				if strings.Count(out, "port fails on node "+old.Name) != want || strings.Count(out, "port fails on node") != want {
					return false, fmt.Errorf("status: %s", out)
				}
				return out != "", nil
			})
		}
		awaitFailures(5)
		n.runNft(old, "delete table inet test")
		awaitFailures(0)
		for _, server := range n.Servers() {
			log, err := os.ReadFile(server.Log)
			if n.mustSucceed(err); strings.Contains(string(log), `slow" node=`+server.Name+" method=/cairn.peer.v1.PortService") {
				t.Errorf("%s logs the probes of blocked ports", server.Name)
			}
		}
	})
}

// startHTTPClient keeps using a server's HTTP port, which has no gate that load could close.
func (n *networkCluster) startHTTPClient(s *local.Server) *backgroundClient {
	n.t.Helper()
	ca, err := n.CA()
	n.mustSucceed(err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	web := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}, Timeout: time.Minute}
	client := n.startBackgroundClient(func(context.Context, int) error {
		response, err := web.Head("https://" + s.HTTPAddress() + "/healthz")
		if err != nil {
			return err
		}
		return response.Body.Close()
	})
	client.awaitProgress()
	return client
}

func fromNodes() string { return "iifname out ip saddr " + wires.Address(1) + "-" + wires.Address(3) }

func (n *networkCluster) runNft(s *local.Server, script string) string {
	n.t.Helper()
	out, err := exec.Command("ip", "netns", "exec", s.Name, "nft", script).CombinedOutput()
	if err != nil {
		n.t.Fatalf("nft %s: %v: %s", script, err, out)
	}
	return string(out)
}

func (n *networkCluster) filterInput(s *local.Server, rule string) {
	n.t.Helper()
	n.runNft(s, "add table inet test; add chain inet test in { type filter hook input priority 0; }; add rule inet test in "+rule)
}

// awaitPortProbes waits until the two other nodes have probed a server's NBD port so many times.
func (n *networkCluster) awaitPortProbes(s *local.Server, rounds int) {
	n.t.Helper()
	n.filterInput(s, fromNodes()+" tcp dport 10809 tcp flags syn counter")
	n.waitUntil(time.Minute, "probes of "+s.Name, func(context.Context) (bool, error) {
		var probes int
		counters := strings.Split(n.runNft(s, "list table inet test"), "packets")
		_, err := fmt.Sscan(counters[len(counters)-1], &probes)
		return probes >= 2*rounds, err
	})
}
