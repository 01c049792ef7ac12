package node

import (
	"slices"
	"strings"
	"testing"
)

// TestConfigRedactsSecrets checks that neither the redacted configuration nor errors contain values
// that may be secret.
func TestConfigRedactsSecrets(t *testing.T) {
	text := `data_dir = "/d"
labels = { token = "hunter2" }
[https]
certificate = "/etc/hunter2.crt"
key = "/etc/hunter2.key"
[nbd]
listen = "0.0.0.0:10809"
[[pool]]
name = "a"
driver = "dir"
path = "/a"
[[pool]]
name = "b"
driver = "zfs"
[pool.zfs]
dataset = "tank/b"
create = { compression = "hunter2" }
[backup.offsite]
repository = "s3:https://host/hunter2"
password_file = "/hunter2"
`
	config, err := ParseConfig([]byte(text))
	if err != nil {
		t.Fatal(err)
	}
	want := `data_dir = "/d"
listen = "127.0.0.1:7450"
gossip = "127.0.0.1:7451"
http = "127.0.0.1:7452"
labels is set
https.certificate is set
https.key is set
nbd.listen = "0.0.0.0:10809"
pool[0].name = "a"
pool[0].driver = "dir"
pool[0].path = "/a"
pool[0].over_subscription_percent = 100
pool[1].name = "b"
pool[1].driver = "zfs"
pool[1].zfs.dataset = "tank/b"
pool[1].zfs.create is set
pool[1].over_subscription_percent = 100
backup is set
`
	if got := config.RedactedString(); got != want {
		t.Errorf("got:\n%s\nwant:\n%s", got, want)
	}
	for _, change := range [][2]string{
		{`"/etc/hunter2.key"`, `"-----BEGIN hunter2"`}, {`"/hunter2"`, `"hunter2"`}, {"s3:https://host", "rest:https://hunter2@host"},
		{"s3:https://host", "s3:https://AKIA:hunter2/x@host"}, {"s3:https://host/", "sftp:backup:hunter2@host:/"},
	} {
		_, err := ParseConfig([]byte(strings.Replace(text, change[0], change[1], 1)))
		if err == nil || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%s: error = %v, want one that does not reveal the secret", change[1], err)
		}
	}
	for _, fine := range []string{"s3:http://host:9000", "sftp:backup@host:/srv/a@b", "sftp:host:/srv/a@b", "sftp://backup@host:2222/"} {
		if _, err := ParseConfig([]byte(strings.Replace(text, "s3:https://host", fine, 1))); err != nil {
			t.Error(err)
		}
	}
}

// TestUnredactedKeysExistInConfig checks that publicKeys lists only existing configuration keys.
func TestUnredactedKeysExistInConfig(t *testing.T) {
	var known []string
	for _, s := range documentedSections() {
		for _, k := range s.keys {
			known = append(known, s.dottedKeyName(k))
		}
	}
	for _, key := range publicKeys {
		if !slices.Contains(known, key) {
			t.Errorf("the configuration has no key %s", key)
		}
	}
}
