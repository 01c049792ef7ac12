package node

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/nodepools"
	"github.com/cairn-storage/cairn/drivers/pooldir"
)

// IsExample reports whether data is the unedited example of this package or of a released one. An
// upgrade from the archive leaves the old example in place.
func IsExample(data []byte) bool {
	switch fmt.Sprintf("%x", sha256.Sum256(data)) {
	case "ea87d87fd275dd0ed8be2b091aa507d455f83841ad164f6887cdcd9951d1365a", // 0.2.0
		"1a0799b97c583b23f857b15a618522d27799099f027436e80afd46079169fb62", // 0.3.0
		"f8e9628a62440362a199b44eac219fad05aeef1369c5dd10e87566207945f5df", // 0.4.0
		"e9c7fb271678ac90c6648f2db36167ea38368106dd1ab9fdc5401029ce913ad5": // 0.5.0
		return true
	}
	return string(data) == ExampleConfiguration()
}

// FirstConfig has what a new node starts with. Unlike a section, it leaves later changes to commands.
// It is embedded in Config, so its keys are at the top level of the file.
type FirstConfig struct {
	FirstPool      string   `toml:"first_pool"`
	FirstProtocols []string `toml:"first_protocols"`
}

func (c FirstConfig) validate() error {
	if c.FirstPool != "" && !filepath.IsAbs(c.FirstPool) {
		return wrapWithConfigKey("first_pool", fmt.Errorf("first_pool %q: must be an absolute path: %w", c.FirstPool, cairn.ErrInvalid))
	}
	for _, name := range c.FirstProtocols {
		if !slices.Contains(cairn.SettingProtocols(), cairn.Protocol(name)) {
			return wrapWithConfigKey("first_protocols", fmt.Errorf("first_protocols %q: want one of %v: %w", name, cairn.SettingProtocols(), cairn.ErrInvalid))
		}
	}
	return nil
}

// firstPoolSpec returns the zero value if the file has no first pool.
func (c FirstConfig) firstPoolSpec() nodepools.Spec {
	if c.FirstPool == "" {
		return nodepools.Spec{}
	}
	return nodepools.Spec{Name: "data", Driver: DriverDir, Storage: cairn.PoolStorage{Location: filepath.Clean(c.FirstPool), IsAdded: true}, OverSubscriptionPercent: 100}
}

// withFirstPool returns the configuration with the pools of a new node.
func (c Config) withFirstPool() Config {
	if first := c.firstPoolSpec(); first.Name != "" && c.findPool(first.Name) == nil {
		return c.withPools([]nodepools.Spec{first})
	}
	return c
}

// FirstConfiguration returns the file for a machine that has none.
func FirstConfiguration(name string, address netip.Addr, dataDir, poolPath string) []byte {
	return fmt.Appendf(nil, `# Configuration of this Cairn server. You may edit it; cairn.toml(5) explains every key.
name = %q
data_dir = %q
listen = %q
gossip = %q
http = %q

# What the node starts with. To change it afterwards, use cairn pool and cairn protocol.
first_pool = %q
first_protocols = ["nbd"]
`, name, dataDir, netip.AddrPortFrom(address, 7450), netip.AddrPortFrom(address, 7451), netip.AddrPortFrom(address, 7452), poolPath)
}

// CheckFormerPools rejects a first configuration that lacks a pool from the file of the node that
// has just rejoined. The pool would seem lost, and the operator would be advised to replace it.
func CheckFormerPools(config Config) error {
	id, err := cluster.DescribeIdentity(config.DataDir)
	if err != nil {
		return err
	}
	return checkFormerPools(config, id.Pools)
}

func checkFormerPools(config Config, former []cairn.Pool) error {
	config = config.withFirstPool()
	for _, old := range former {
		have := config.findPool(old.Name)
		switch {
		case old.Storage.IsAdded && (have == nil || have.Driver != old.Driver):
		case have != nil && have.Driver == old.Driver && filepath.Clean(have.Path) == old.Storage.Location:
		case have != nil && have.Driver == old.Driver && old.Storage.Location != "":
			return fmt.Errorf("pool %s: was in %s; repeat the command with that --pool-path: %w", old.Name, old.Storage.Location, cairn.ErrPrecondition)
		default:
			return fmt.Errorf("pool %s: was a %s pool in this node's configuration file, at %s; write that file again, and repeat the command: %w",
				old.Name, old.Driver, cmp.Or(old.Storage.Location, "an unknown place"), cairn.ErrPrecondition)
		}
	}
	return nil
}

// checkPoolOwners rejects a pool directory that belongs to another node, because the server could
// not start with it. node is empty for a node that has no ID yet. Other problems of a pool are left
// to the server: its disk may be mounted later.
func checkPoolOwners(config Config, node cairn.NodeID) error {
	if _, err := cluster.DescribeIdentity(config.DataDir); !errors.Is(err, cairn.ErrNotFound) {
		return nil // The caller reports the used data directory, which is the real mistake.
	}
	for _, pool := range config.withFirstPool().Pools {
		if pool.Path != "" && errors.Is(pooldir.Check(pool.Path, cairn.MakePoolID(node, pool.Name)), cairn.ErrPrecondition) {
			return fmt.Errorf("pool %q: %s belongs to an earlier node, so the server could not start; "+
				"rejoin as that node if it is still a member, or else move the directory away or choose another path: %w", pool.Name, pool.Path, cairn.ErrPrecondition)
		}
	}
	return nil
}
