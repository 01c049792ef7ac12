//go:build upgrade

package systemtest

import (
	"os"
	"regexp"
	"testing"

	"github.com/cairn-storage/cairn/chaos/local"
)

// testUpgradeByClusterRestart restarts each node of the earlier release when the command asks for it.
func testUpgradeByClusterRestart(t *testing.T, earlier string) {
	c := newClusterWithConfig(t, local.Config{Executable: earlier, Patience: 3})
	c.mustSucceed(c.Start(t.Context(), 3))
	v := c.createSyncVolume("db", "mirrored", 3)
	request := regexp.MustCompile(`^waiting: node/(\S+) cannot restart itself`)
	v.runStep("upgrade", func(v *syncVolume) {
		v.runRestart(nil, "--dry-run").expectProgress(v.t, 0, "would ask you to restart node/n1")
		v.runRestart(func(line string, _ *os.Process) {
			if match := request.FindStringSubmatch(line); match != nil {
				v.restartWith(v.Server(match[1]), binary)
			}
		}).expectProgress(v.t, 0, "node/n1: is back", "node/n2: is back", "node/n3: is back")
		v.expectRestarts(0, v.Servers()...)
	})
}
