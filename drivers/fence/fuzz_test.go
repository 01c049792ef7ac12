package fence

import (
	"context"
	"net/netip"
	"testing"

	"github.com/cairn-storage/cairn/drivers/tool"
)

// fixedOutputRunner is a tool.Runner that returns the same output for every command.
type fixedOutputRunner []byte

func (p fixedOutputRunner) Run(context.Context, tool.Cmd) (tool.Result, error) {
	return tool.Result{Stdout: p}, nil
}

// FuzzRuleset checks that inspectTable is deterministic for any nft output.
func FuzzRuleset(f *testing.F) {
	f.Add([]byte(`{"nftables":[{"metainfo":{"version":"1"}},{"set":{"name":"open","elem":["x"]}},{"chain":{"name":"input","handle":4}}]}`))
	f.Add([]byte(`{"nftables":[{"set":null},{"a":{},"b":{}}]}`))
	f.Fuzz(func(t *testing.T, out []byte) {
		g := &Gate{Runner: fixedOutputRunner(out), Table: "cairn"}
		shape, open, err := g.inspectTable(t.Context())
		for range 5 {
			if again, o, e := g.inspectTable(t.Context()); again != shape || o != open || (e == nil) != (err == nil) {
				t.Errorf("%q, open: %t (%v), and again %q, open: %t (%v)", shape, open, err, again, o, e)
			}
		}
	})
}

// FuzzAddresses checks that for any ip output, chooseInterface returns only an interface that the
// output lists.
func FuzzAddresses(f *testing.F) {
	f.Add([]byte(`[{"ifname":"eth0","flags":["UP"],"addr_info":[{"local":"10.0.0.1","prefixlen":24,"valid_life_time":4294967295}]}]`))
	f.Add([]byte(`[{"ifname":"x","addr_info":[{"local":"10.0.0.1","prefixlen":-1},{"local":"","prefixlen":999}]}]`))
	address := netip.MustParsePrefix("10.0.0.9/24")
	f.Fuzz(func(t *testing.T, out []byte) {
		a := &Addresses{Runner: fixedOutputRunner(out)}
		placed, _ := a.placeAll(t.Context(), []netip.Prefix{address}, 0)
		links, listErr := a.listLinks(t.Context())
		if len(placed) == 0 {
			return
		}
		chosen := placed[0]
		for _, l := range links {
			if l.Name == chosen.iface {
				return
			}
		}
		t.Errorf("chose interface %q, which is not in %v (%v)", chosen.iface, links, listErr)
	})
}
