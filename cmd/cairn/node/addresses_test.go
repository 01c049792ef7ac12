package node

import (
	"net/netip"
	"testing"
)

func TestLocationHasHost(t *testing.T) {
	for location, want := range map[string]string{
		"nbds://10.0.0.9:10809/id": "10.0.0.9", "smb://[fd00::9]/docs": "fd00::9", "10.0.0.9:/srv/docs": "10.0.0.9",
		"[fd00::9]:/srv/docs": "fd00::9", "smb://10.0.0.90/10.0.0.9": "",
	} {
		for _, host := range []string{"10.0.0.9", "fd00::9"} {
			if got := hasHost(location, netip.MustParseAddr(host)); got != (host == want) {
				t.Errorf("hasHost(%s, %s) = %t", location, host, got)
			}
		}
	}
}
