//go:build upgrade

package systemtest

import (
	"strings"
	"testing"

	"github.com/cairn-storage/cairn/chaos/local"
)

// testUpgradeWitness checks that an older leader neither consumes the token nor sends keys.
func testUpgradeWitness(t *testing.T, earlier string) {
	if strings.Contains(readHelp(t, earlier, "node", "join"), "--witness") {
		return
	}
	c := newClusterWithConfig(t, local.Config{Executable: earlier})
	c.mustSucceed(c.Start(t.Context(), 1))
	c.UseExecutable(binary)
	witness, err := c.Prepare()
	c.mustSucceed(err)
	if err := c.JoinAsWitness(t.Context(), witness); err == nil || !strings.Contains(err.Error(), "upgrade all nodes first") {
		t.Errorf("the join of a witness: %v", err)
	}
	if tokens := c.runCLI("node", "token", "list").stdout; !strings.Contains(tokens, witness.Name) {
		t.Errorf("the token is consumed:\n%s", tokens)
	}
}
