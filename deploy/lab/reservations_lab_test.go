//go:build lab

package lab_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// TestLabISCSIReservations fences one of two Linux hosts, which stay logged in while the volume
// changes its primary. All servers use the guest's only LIO, and one that starts removes all
// targets. So the restarts precede the second replica.
func TestLabISCSIReservations(t *testing.T) {
	s := &lan{operator: &operator{T: t}, share: "volume/db", servers: 3, startedAt: time.Now(), timeoutScale: defaultTimeoutScale}
	runCommand(t, "modprobe", "-a", "nbd", "target_core_iblock")
	startInitiator(t)
	s.createNetwork()
	s.startServers(enterNetworkOnly, func(server *local.Server) string {
		return fmt.Sprintf("driver = \"dir\"\npath = %q\n[iscsi]\nserver = \"lio\"\n", server.PoolDir())
	})
	s.runCLIWhenReachable("type", "create", "shared", "--format", "block", "--spec", "replication_type=sync", "--spec", "failover=auto", "--spec", "min_copies=1", "--spec", "multiattach=true")
	s.runCLIWhenReachable("volume", "create", "db", "--size", "16MiB", "--type", "shared", "--proto", "iscsi", "--replicas", "1", "--zone", "zone-n1", "--service-address", serviceAddress+"/24", "--timeout", "5m")
	winner, loser := s.logInAs("winner"), s.logInAs("loser")
	persist := func(device, args string) {
		t.Helper()
		runCommand(t, "sh", "-c", fmt.Sprintf("sg_turs %s; sg_persist --no-inquiry --out %s %[1]s", device, args)) // A unit attention may come first.
	}
	expectFence := func(event, writer, fenced string) {
		t.Helper()
		runCommand(t, "dd", "if=/dev/zero", "of="+writer, "count=1", "oflag=direct")
		// dd reports a reservation conflict as EBADE.
		if out := runCommand(t, "sh", "-c", "dd if=/dev/zero of="+fenced+" count=1 oflag=direct 2>&1; true"); !strings.Contains(out, "Invalid exchange") {
			t.Fatalf("%s: the fenced host's write: %s", event, out)
		}
		s.logPhase(event)
	}
	persist(winner, "--register --param-sark=1")
	persist(loser, "--register --param-sark=2")
	persist(loser, "--reserve --param-rk=2 --prout-type=5")
	persist(winner, "--preempt-abort --param-rk=1 --param-sark=2 --prout-type=5")
	expectFence("fence", winner, loser)

	first := s.cluster.Server("n1")
	mustSucceed(t, first.Kill())
	mustSucceed(t, s.cluster.Revive(t.Context(), first))
	expectFence("kill -9", winner, loser)

	// The restored registration belongs to the host's session, and new changes are stored.
	persist(loser, "--register --param-sark=2")
	persist(winner, "--release --param-rk=1 --prout-type=5")
	persist(loser, "--reserve --param-rk=2 --prout-type=1")
	mustSucceed(t, errors.Join(first.Stop(t.Context()), s.cluster.Revive(t.Context(), first)))
	expectFence("restart", loser, winner)

	s.runCLIWhenReachable("volume", "move", "db", "--to", "n2/data", "--timeout", "5m")
	expectFence("move", loser, winner)

	s.runCLIWhenReachable("replica", "add", s.share, "--zone", "zone-n1", "--timeout", "5m")
	s.promoteMirror(s.share, first)
	expectFence("promotion", loser, winner)

	s.awaitMirrors(s.share)
	s.net.Isolate(s.nodeForServer(first))
	s.waitForFailover(first)
	expectFence("failover", loser, winner)
	s.net.Heal()

	runCommand(t, "iscsiadm", "-m", "node", "--logoutall", "all")
	s.runCLIWhenReachable("volume", "detach", "db", "--host", "loser", "--timeout", "5m")
	s.runCLIWhenReachable("volume", "detach", "db", "--host", "winner", "--timeout", "5m")
	runCommand(t, "dd", "if=/dev/zero", "of="+s.logInAs("successor"), "count=1", "oflag=direct")
	runCommand(t, "iscsiadm", "-m", "node", "--logoutall", "all")
	// The kernel's target would keep the node's network namespace alive.
	s.runCLIWhenReachable("volume", "detach", "db", "--host", "successor", "--timeout", "5m")
}

// logInAs attaches the volume to a host with an initiator name of its own, and returns its disk.
func (s *lan) logInAs(host string) (device string) {
	s.Helper()
	name := initiator + "-" + host
	var attachment struct{ Connection struct{ Data map[string]any } }
	mustSucceed(s.T, json.Unmarshal([]byte(s.runCLIWhenReachable("volume", "attach", "db", "--host", host, "--initiator", name, "-o", "json", "--timeout", "5m")), &attachment))
	data := attachment.Connection.Data
	node := fmt.Sprintf("iscsiadm -m node -I %s -T %s -p %s", host, data["target_iqn"], data["target_portal"])
	runCommand(s.T, "sh", "-ec", fmt.Sprintf(`iscsiadm -m iface -I %s -o new; iscsiadm -m iface -I %[1]s -o update -n iface.initiatorname -v %s
		%s -o new
		%[3]s -o update -n node.session.auth.authmethod -v CHAP -n node.session.auth.username -v %s -n node.session.auth.password -v %s`,
		host, name, node, data["auth_username"], data["auth_password"]))
	mustSucceed(s.T, local.Await(s.Context(), "the login of "+host, func(ctx context.Context) (bool, error) {
		_, err := tool.NewMachine().Run(ctx, tool.Cmd{Name: "sh", Args: []string{"-c", node + " --login"}})
		return err == nil, err
	}))
	mustSucceed(s.T, local.Await(s.Context(), "the disk of "+host, func(context.Context) (bool, error) {
		disks, err := filepath.Glob("/sys/class/iscsi_session/session*/device/target*/*/block/*")
		for _, disk := range disks {
			session, _, _ := strings.Cut(disk, "/device/")
			if strings.TrimSpace(readFile(s.T, session+"/initiatorname")) == name {
				device = "/dev/" + filepath.Base(disk)
			}
		}
		return device != "", err
	}))
	s.logPhase(host + " has " + device)
	return device
}

// runCLIWhenReachable repeats a command that could not connect, as happens on a busy machine.
func (s *lan) runCLIWhenReachable(args ...string) string {
	s.Helper()
	for attempt := 1; ; attempt++ {
		out, err := s.cluster.Run(s.Context(), args...)
		if err == nil || attempt == 5 || !strings.Contains(err.Error(), "no server answers") {
			mustSucceed(s.T, err)
			return string(out)
		}
	}
}
