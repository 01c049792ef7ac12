package systemtest

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"
)

// TestShareServersReturnAfterRestart kills a node with many share servers, and reads a directory
// from each after the restart. CAIRN_SHARE_SERVERS sets their number, up to 100. The test logs the
// time and the memory for internal/fileserver/sandbox/DESIGN.md.
func TestShareServersReturnAfterRestart(t *testing.T) {
	t.Parallel()
	skipWithoutTenantPrograms(t)
	count, err := strconv.Atoi(cmp.Or(os.Getenv("CAIRN_SHARE_SERVERS"), "4"))
	if err != nil || count < 1 || count > 100 {
		t.Fatal("CAIRN_SHARE_SERVERS: want a number from 1 to 100")
	}
	withCustomNetwork(t, bridgeOfThree, func(t *testing.T, n *networkCluster) {
		c := startTenantWithNetwork(n, "")
		node := n.Servers()[1]
		var urls, hosts []string
		for i := range count {
			name := fmt.Sprint("s", i)
			c.run(nil, "share-network", "create", name, "--segment", "overlay:vxlan:1", "--cidr", tenantCIDR, "--allocation", "192.168.0.101-192.168.0.200")
			c.server = c.createAndAllow("share", "create", name, "--size", "1MiB", "--network", name, "--zone", node.Zone()).GetServer()
			urls, hosts = append(urls, c.currentURL(name, "")), append(hosts, c.getServer().GetName())
		}
		c.mustSucceed(node.Kill())
		start := time.Now()
		c.mustSucceed(node.Start())
		for _, url := range urls {
			c.waitUntil(2*time.Minute, url, func(ctx context.Context) (bool, error) {
				// A client that started before its server would retry only after seconds.
				ctx, cancel := context.WithTimeout(ctx, time.Second)
				defer cancel()
				_, err := runClientInNamespace(ctx, c.name, "nfs-ls", url)
				return err == nil, err
			})
		}
		elapsed, kib := time.Since(start), 0
		for _, host := range hosts {
			processes := findShareServerProcesses(t, host)
			if len(processes) != 1 {
				t.Fatalf("share server %s has the processes %v, want one", host, processes)
			}
			kib += proportionalSetSize(t, processes[0])
		}
		t.Logf("%d servers answered %v after the restart, and use %.1f MiB each", count, elapsed.Round(100*time.Millisecond), float64(kib)/1024/float64(count))
	})
}

// proportionalSetSize returns the KiB of memory that the PID namespace of a process uses.
func proportionalSetSize(t *testing.T, process string) (total int) {
	t.Helper()
	paths, err := filepath.Glob(process + "/root/proc/[0-9]*/smaps_rollup")
	if err != nil {
		t.Fatal(err)
	}
	for _, path := range paths {
		text, _ := os.ReadFile(path) // The process may have exited.
		_, rest, _ := strings.Cut(string(text), "\nPss:")
		var kib int
		if _, err := fmt.Sscan(rest, &kib); err == nil {
			total += kib
		}
	}
	return total
}
