package systemtest

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	wires "github.com/cairn-storage/cairn/chaos/network"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// cabledPair has the volume db on n1, n2 and perhaps n3, with the primary on n1. n3 is not on their cable.
type cabledPair struct {
	*networkCluster
	volume   *replicatedShare
	replicas int
	to       *cairnv1.ConnectionData
}

func withCabledPair(t *testing.T, replicas int, body func(c cabledPair)) {
	t.Helper()
	if _, err := exec.LookPath("qemu-io"); err != nil {
		t.Skip("needs qemu-io: apt-get install qemu-utils")
	}
	withNetworkOf(t, local.Config{Executable: binary, NBDHost: "0.0.0.0"}, 6*time.Minute, bridgeOfThree, func(t *testing.T, n *networkCluster) {
		n.mustSucceed(n.Start(t.Context(), 3))
		n.mustSucceed(n.wires.ConnectCable(t.Context(), 1, 2))
		kind := cairn.MirroredType
		if replicas == 2 {
			kind = cairn.PairType
			n.mustRun(nil, "node", "drain", "n3")
		}
		n.mustRun(nil, "volume", "create", "db", "--type", kind, "--size", "256MiB")
		volume := &replicatedShare{n.cluster, "volume/db", ""}
		if volume.awaitReplicasInSync(replicas); volume.activeServer().Name != "n1" {
			n.mustRun(nil, "volume", "promote", "db", "--to", "n1")
			volume.awaitReplicasInSync(replicas)
		}
		var attachment cairnv1.Attachment
		n.mustRun(&attachment, "volume", "attach", "db", "--host", "web1")
		body(cabledPair{n, volume, replicas, attachment.GetConnection().GetData()})
	})
}

func (c cabledPair) ip(args string) {
	c.t.Helper()
	c.mustSucceed(execCommand(strings.Fields("ip " + args)...))
}

// receivedByMirror returns the bytes that an interface of n2 has received.
func (c cabledPair) receivedByMirror(device string) int {
	c.t.Helper()
	out, err := runProgram(c.t.Context(), "ip", "netns", "exec", "n2", "cat", "/sys/class/net/"+device+"/statistics/rx_bytes")
	c.mustSucceed(err)
	bytes, err := strconv.Atoi(strings.TrimSpace(out))
	c.mustSucceed(err)
	return bytes
}

// write runs qemu-io, and returns how long it has taken.
func (c cabledPair) write(mebibytes int) time.Duration {
	c.t.Helper()
	ca, err := c.CA()
	c.mustSucceed(err)
	dir := c.t.TempDir()
	c.mustSucceed(os.WriteFile(filepath.Join(dir, "ca-cert.pem"), ca, 0o600))
	args := []string{
		"--object", "tls-creds-x509,id=tls,endpoint=client,dir=" + dir, "--image-opts",
		"driver=nbd,server.type=inet,server.host=" + wires.Address(1) + ",server.port=10809,tls-creds=tls,open-timeout=60,export=" + c.to.GetExportName(),
	}
	for i := range mebibytes {
		args = append(args, "-c", fmt.Sprintf("aio_write -q %dM 1M", i))
	}
	start := time.Now()
	if out, err := exec.CommandContext(c.t.Context(), "qemu-io", append(args, "-c", "aio_flush")...).CombinedOutput(); err != nil || len(out) > 0 {
		c.t.Fatalf("qemu-io: %s, %v", out, err)
	}
	return time.Since(start)
}

func (c cabledPair) expectMirrorOn(device, other string) {
	c.t.Helper()
	const mebibytes = 32
	c.volume.awaitReplicasInSync(c.replicas)
	before, otherBefore := c.receivedByMirror(device), c.receivedByMirror(other)
	c.write(mebibytes)
	got, stray := c.receivedByMirror(device)-before, c.receivedByMirror(other)-otherBefore
	if c.t.Logf("n2 has received %d KiB on %s, and %d KiB on %s", got>>10, device, stray>>10, other); got < mebibytes<<20 || stray > got/2 {
		c.t.Errorf("the mirror does not use the interface %s", device)
	}
}

func (c cabledPair) awaitStatus(text string) {
	c.t.Helper()
	c.waitUntil(time.Minute, text, func(context.Context) (bool, error) {
		return strings.Contains(c.runCLI("status", "-o", "json").stdout, text), nil
	})
}

func TestMirrorsUseSecondNetwork(t *testing.T) {
	t.Parallel()
	withCabledPair(t, 2, func(c cabledPair) {
		c.expectMirrorOn("out", wires.CableInterface)
		c.mustRun(nil, "cluster", "network", "set", wires.CableSubnet)
		c.expectMirrorOn(wires.CableInterface, "out")

		// n1 starts without its first address, and n3 cannot supply the majority.
		for _, s := range c.Servers() {
			c.mustSucceed(s.Kill())
		}
		c.ip("-n n1 address del " + wires.Address(1) + bridgeBits + " dev out")
		for _, s := range c.Servers()[:2] {
			c.mustSucceed(s.Start())
		}
		c.awaitStatus("the first network between node n1")
		c.ip("-n n1 address add " + wires.Address(1) + bridgeBits + " dev out")
		c.mustSucceed(c.Servers()[2].Start())
		c.mustSucceed(c.AwaitUp(c.t.Context(), c.Servers()[2]))
		c.expectMirrorOn(wires.CableInterface, "out")

		disk := c.openWithQEMU(c.to)
		guest := c.startBackgroundClient(disk.WriteBlock)
		guest.awaitProgress()
		c.ip("-n n2 link set " + wires.CableInterface + " down")
		c.awaitStatus("the second network between node n1 (" + wires.CableAddress(1))
		guest.awaitProgress()
		c.mustSucceed(disk.VerifyBlocks(guest.stopAndWait()))
		c.expectMirrorOn("out", wires.CableInterface)

		expectOutput := func(want string, command ...string) {
			if o := c.runCLI(command...); !strings.Contains(o.stdout+o.stderr, want) {
				c.t.Errorf("%v prints %s%s; want %q", command, o.stdout, o.stderr, want)
			}
		}
		expectOutput("overlaps the second network", "volume", "set-address", "db", wires.CableAddress(9)+"/24")
		expectOutput("broken", "cluster", "network", "show")
		expectOutput("but fails between n1", "cluster", "network", "set", wires.CableSubnet)
		c.mustRun(nil, "cluster", "network", "remove")
		expectOutput(`"subnet": ""`, "cluster", "network", "show", "-o", "json")
	})
}

func TestForwardedHostUsesSecondNetwork(t *testing.T) {
	t.Parallel()
	withCabledPair(t, 2, func(c cabledPair) {
		c.mustRun(nil, "cluster", "network", "set", wires.CableSubnet)
		c.to.TargetPortal = wires.Address(2) + ":10809"
		disk := c.openWithQEMU(c.to)
		guest := c.startBackgroundClient(disk.WriteBlock)
		guest.awaitProgress()
		c.filterInput(c.Servers()[0], "ip saddr "+wires.Address(2)+" drop")
		c.awaitStatus("the first network between node n1")
		guest.awaitProgress()
		c.mustSucceed(disk.VerifyBlocks(guest.stopAndWait()))
	})
}

// The primary has two mirrors. Its port and the cable to one of them each carry CAIRN_LINK_RATE.
func TestSecondNetworkWriteRate(t *testing.T) {
	rate := os.Getenv("CAIRN_LINK_RATE")
	if rate == "" {
		t.Skip("measures speed: set CAIRN_LINK_RATE, for example to 1gbit")
	}
	withCabledPair(t, 3, func(c cabledPair) {
		for _, add := range []string{"qdisc add dev to-n1", "-n n1 qdisc add dev out", "-n n1 qdisc add dev " + wires.CableInterface} {
			c.mustSucceed(execCommand(strings.Fields("tc " + add + " root tbf burst 256kb latency 20ms rate " + rate)...))
		}
		measure := func(name string) {
			const mebibytes = 256
			c.t.Logf("%s: %.1f MB/s", name, float64(mebibytes<<20)/1e6/c.write(mebibytes).Seconds())
		}
		measure("one network")
		c.mustRun(nil, "cluster", "network", "set", wires.CableSubnet)
		c.expectMirrorOn(wires.CableInterface, "out")
		measure("two networks")
	})
}
