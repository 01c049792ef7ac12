package cairn_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
)

// TestAttachmentSecretsAreStable pins the derived secrets, because attached hosts must keep their
// credentials across upgrades.
func TestAttachmentSecretsAreStable(t *testing.T) {
	secret, stored := cairn.AttachmentSecret([]byte("key"), "a1")
	chap := cairn.AttachmentCHAP("a1", secret)
	if want := (cairn.CHAP{User: "a1", Password: "V7vnmWuOSsyfs6cJ", TargetUser: "target-a1", TargetPassword: "zoWzI2WnmbZjqxbK"}); secret != "vrw6k43n3wrxzlyysmxmylkhrw6extvd" || chap != want || !stored.Matches(secret) {
		t.Errorf("secret %q with %+v, want %+v", secret, chap, want)
	}
	other, _ := cairn.AttachmentSecret([]byte("key"), "a2")
	if next := cairn.AttachmentCHAP("a2", other); next.Password == chap.Password || next.TargetPassword == chap.TargetPassword || chap.Password == chap.TargetPassword {
		t.Error("two attachments, or a host and its target, have the same password")
	}
}

func TestCheckInitiator(t *testing.T) {
	for name, good := range map[string]bool{
		"iqn.1993-08.org.debian:01:f3a2": true, "iqn.1991-05.com.microsoft:WIN-1": true, "eui.02004567a425678d": true, "naa.52004567ba64678d": true,
		"": false, "iqn.": false, "web1": false, "iqn.a/b": false, "iqn.a,b": false, "iqn.a b": false, "iqn.ä": false, "iqn.a\n": false,
		"iqn." + strings.Repeat("a", 219): true, "iqn." + strings.Repeat("a", 220): false,
	} {
		if err := cairn.CheckInitiator(name); good != (err == nil) || !good && !errors.Is(err, cairn.ErrInvalid) {
			t.Errorf("%q: %v", name, err)
		}
	}
}
