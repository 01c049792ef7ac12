package server

import (
	"errors"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// TestFindShareSeparatesSharesAndVolumes checks that a file share and a volume can have the same
// name, and that a request for one never finds the other.
func TestFindShareSeparatesSharesAndVolumes(t *testing.T) {
	s := newWhyFixture(t)
	s.createVolume(true)
	v, admin := s.machine.View(), &caller{user: &cairn.User{Name: "admin", Role: cairn.UserAdmin}}
	volume := string(v.ShareByName("default", cairn.FormatBlock, "backups").ID)
	for name, want := range map[string]string{
		"backups": "share/backups", "share/backups": "share/backups", string(fixtureShare): "share/backups",
		"volume/backups": "volume/backups", "volume/" + volume: "volume/backups", volume: "volume/backups",
		"volume/" + string(fixtureShare): "", "volume/none": "", "none": "", "volume/": "", "other/backups": "",
	} {
		found, err := admin.findShare(v, name, "")
		switch {
		case want == "" && !errors.Is(err, cairn.ErrNotFound) && !errors.Is(err, cairn.ErrInvalid):
			t.Errorf("%s: found %v (%v)", name, found, err)
		case want != "" && (err != nil || found.Ref().String() != want):
			t.Errorf("%s: found %v (%v), want %s", name, found, err, want)
		}
	}
	only := "disk"
	s.mustApply(&fsm.UpdateShare{ID: cairn.ShareID(volume), Name: &only})
	if _, err := admin.findShare(s.machine.View(), only, ""); !errors.Is(err, cairn.ErrNotFound) || !strings.Contains(err.Error(), "volume/"+only) {
		t.Errorf("volume name without the volume/ prefix: %v, want an error that suggests the prefix", err)
	}
}

// TestDeletedShareIsFoundByUsualNames checks that shares in the recycle bin are found by the same
// forms of name as live shares.
func TestDeletedShareIsFoundByUsualNames(t *testing.T) {
	s := newWhyFixture(t)
	s.createVolume(true)
	admin := &caller{user: &cairn.User{Name: "admin", Role: cairn.UserAdmin}}
	volume := s.machine.View().ShareByName("default", cairn.FormatBlock, "backups").ID
	s.mustApply(&fsm.DeleteShare{ID: volume, Recycle: true})
	for name, found := range map[string]bool{
		"volume/backups": true, "volume/" + string(volume): true, string(volume): true, "backups": false, "share/backups": false, string(fixtureShare): false,
	} {
		deleted, err := admin.findDeletedShare(s.machine.View(), name, "")
		if found && (err != nil || deleted.ID != volume) || !found && !errors.Is(err, cairn.ErrNotFound) {
			t.Errorf("%s: %v, %v; want found = %t", name, deleted, err, found)
		}
	}
}
