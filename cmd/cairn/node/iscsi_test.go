package node

import (
	"fmt"
	"strings"
	"testing"
)

func TestTargetListensOnItsPortals(t *testing.T) {
	for name, test := range map[string]struct{ server, node, listen, want string }{
		"default":               {ISCSITgt, "10.0.0.1:7450", "", "0.0.0.0:3260"},
		"default on IPv6":       {ISCSILIO, "[fd00::1]:7450", "", "0.0.0.0:3260 [fd00::1]:3260"},
		"IPv6 wildcard of tgt":  {ISCSITgt, "10.0.0.1:7450", "[::]:3260", "[::]:3260 10.0.0.1:3260"},
		"IPv6 wildcard of LIO":  {ISCSILIO, "10.0.0.1:7450", "[::]:3260", "[::]:3260"},
		"both wildcards":        {ISCSITgt, "10.0.0.1:7450", "[::]:3260 0.0.0.0:3260", "[::]:3260 0.0.0.0:3260"},
		"a network for storage": {ISCSITgt, "10.0.0.1:7450", "[fd00::1]:3260", "[fd00::1]:3260"},
	} {
		t.Run(name, func(t *testing.T) {
			c := &ISCSIConfig{Server: test.server, Listen: strings.Fields(test.listen)}
			listen, err := c.listenAddresses()
			if err != nil {
				t.Fatal(err)
			}
			portals, err := c.portals(Config{Listen: test.node})
			if len(portals) != 1 {
				t.Errorf("hosts get the portals %v, want one", portals)
			}
			if got := fmt.Sprint(c.withPortals(listen, portals)); err != nil || got != "["+test.want+"]" {
				t.Errorf("the target listens on %s, %v; want %s", got, err, test.want)
			}
		})
	}
}
