package server

import (
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestDefaultProjectIsUsable(t *testing.T) {
	two := map[cairn.ProjectID]cairn.UserRole{"web": cairn.UserMember, "ops": cairn.UserReader}
	for name, test := range map[string]struct {
		rights rights
		want   cairn.ProjectID
	}{
		"role in the default":    {rights{projects: two, defaultProject: "ops"}, "ops"},
		"no role in the default": {rights{projects: two, defaultProject: "default"}, "web"},
		"role in the cluster":    {rights{projects: two, defaultProject: "default", cluster: cairn.UserReader}, "default"},
		"no role at all":         {rights{defaultProject: "default"}, "default"},
	} {
		if got := test.rights.withUsableDefault().defaultProject; got != test.want {
			t.Errorf("%s: got %s, want %s", name, got, test.want)
		}
	}
}
