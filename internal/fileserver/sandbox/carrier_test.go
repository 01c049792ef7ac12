package sandbox

import (
	"slices"
	"testing"

	"github.com/vishvananda/netlink"
)

func TestGuestsPortsAreNotUplinks(t *testing.T) {
	bridge := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Index: 7}}
	port := func(name string) netlink.LinkAttrs { return netlink.LinkAttrs{Name: name, MasterIndex: bridge.Index} }
	others := []netlink.Link{
		&netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: "eno2"}},
		&netlink.Tuntap{LinkAttrs: port("tap100i0")},
		&netlink.Veth{LinkAttrs: port(portPrefix + "1")},
	}
	for name, test := range map[string]struct {
		ports []netlink.Link
		want  []string
	}{
		"hypervisor with a container": {[]netlink.Link{&netlink.Veth{LinkAttrs: port("veth101i0")}, &netlink.Device{LinkAttrs: port("eno1")}}, []string{"eno1"}},
		"node in a container":         {[]netlink.Link{&netlink.Veth{LinkAttrs: port("eth0")}}, []string{"eth0"}},
		"only local clients":          {},
	} {
		t.Run(name, func(t *testing.T) {
			var got []string
			for _, uplink := range selectUplinks(slices.Concat(others, test.ports), bridge) {
				got = append(got, uplink.Attrs().Name)
			}
			if !slices.Equal(got, test.want) {
				t.Errorf("uplinks %q, want %q", got, test.want)
			}
		})
	}
}
