package sandbox

import (
	"errors"
	"testing"

	"github.com/cairn-storage/cairn"
)

// TestNativeTenantsWithEqualAddresses gives each kind of segment a server with the same addresses
// and user name.
func TestNativeTenantsWithEqualAddresses(t *testing.T) {
	if runIsolated(t) {
		return
	}
	f := newFixture(t)
	segments := map[string]cairn.Segment{
		"a": flat("a"), "b": flat("b"), "card": flat("card"), "x7": vxlan("overlay", 7), "x8": vxlan("overlay", 8), "m7": vxlan("multicast", 7),
	}
	tenants, locations := make(map[string]tenant), make(map[string][]cairn.ExportLocation)
	for name, segment := range segments {
		tenants[name] = f.newTenant(segment)
		s := f.start(newSpec(name, segment))
		locations[name] = f.export(s, cairn.ProtocolNFS, f.newExport(cairn.ProtocolNFS, name))
		if name[0] == 'x' {
			locations[name] = append(locations[name], f.export(s, cairn.ProtocolSMB, f.newExport(cairn.ProtocolSMB, name))...)
		}
		must(t, s.Check(t.Context()))
	}
	for name, c := range tenants {
		for _, at := range locations[name] {
			c.expectOwner(at, name)
		}
		for other := range segments {
			if text, err := c.read(locations[other][0], other); other != name && err == nil {
				t.Errorf("%s read %q from the share of %s", name, text, other)
			}
		}
	}
	if _, err := tenants["x7"].read(locations["x7"][2], "x8"); !errors.Is(err, cairn.ErrUnauthenticated) {
		t.Errorf("login with the other tenant's password: %v", err)
	}
}
