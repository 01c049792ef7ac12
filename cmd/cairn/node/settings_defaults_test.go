package node

import (
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestExplicitDefaultChangesNothing(t *testing.T) {
	for _, test := range []struct{ section, key, same, other string }{
		{"smb", "encrypt", "false", "true"}, {"smb", "port", "445", "446"}, {"smb", "ignore_size", "false", "true"},
		{"nfs", "server", "ganesha", "kernel"}, {"nfs", "grace", "15000ms", "1m"}, {"nfs", "port", "2049", "2050"},
		{"nfs", "ignore_size", "false", "true"}, {"nfs", "subvolumes", "false", "true"},
		{"nbd", "plain", "false", "true"}, {"nbd", "listen", "0.0.0.0:10809", "[::]:10809"},
		{"iscsi", "server", "tgt", "lio"}, {"iscsi", "listen", "0.0.0.0:3260", "[::]:3260"},
	} {
		t.Run(test.section+"."+test.key, func(t *testing.T) {
			for value, want := range map[string]bool{test.same: true, test.other: false} {
				omitted, explicit := &cairn.Setting{Section: test.section}, &cairn.Setting{Section: test.section, Values: map[string]string{test.key: value}}
				if hasSameEffect(omitted, explicit) != want || hasSameEffect(explicit, omitted) != want {
					t.Errorf("%s counts as the default: %t", value, !want)
				}
			}
		})
	}
}
