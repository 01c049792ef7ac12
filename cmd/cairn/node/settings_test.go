package node

import (
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/settings"
)

func TestCheckSetting(t *testing.T) {
	for name, c := range map[string]struct{ section, key, value, want string }{
		"boolean":            {"smb", "encrypt", "true", ""},
		"kernel":             {"nfs", "server", "kernel", ""},
		"every address":      {"iscsi", "listen", "[::]:3260", ""},
		"yes":                {"smb", "encrypt", "yes", "true or false"},
		"large port":         {"smb", "port", "65536", "1 to 65535"},
		"port of Cairn":      {"smb", "port", "7451", "Cairn itself"},
		"unknown server":     {"nfs", "server", "/bin/sh", "kernel or ganesha"},
		"unknown squash":     {"nfs", "squash", "x;y", "squash"},
		"root":               {"nfs", "root", "/etc", "cannot be set for the cluster"},
		"file to overwrite":  {"nfs", "exports_file", "/etc/passwd", "cannot be set for the cluster"},
		"one node's address": {"nbd", "listen", "10.0.0.1:10809", "every node"},
		"random port":        {"nbd", "listen", "0.0.0.0:0", "every node"},
		"interface":          {"nbd", "interface", "lo", "cannot be set for the cluster"},

		"directory":        {"backup.b", "repository", "/mnt/nas/cairn", ""},
		"SFTP":             {"backup.b", "repository", "sftp:backup@nas.example.com:/srv/cairn", ""},
		"SFTP with a port": {"backup.b", "repository", "sftp://backup@[fd00::1]:2222//srv/cairn", ""},
		"S3":               {"backup.b", "repository", "s3:https://s3.example.com:9000/bucket/cairn", ""},
		"system directory": {"backup.b", "repository", "/etc/cron.d", "must be below"},
		"parent":           {"backup.b", "repository", "/mnt/../etc", "must be below"},
		"similar name":     {"backup.b", "repository", "/mntx/a", "must be below"},
		"ssh option":       {"backup.b", "repository", "sftp:-oProxyCommand=sh:/x", "want s3:"},
		"ssh user option":  {"backup.b", "repository", "sftp:-oProxyCommand=sh@host:/x", "want s3:"},
		"program":          {"backup.b", "repository", "rclone:remote:x", "want s3:"},
		"password in URL":  {"backup.b", "repository", "s3:https://key:hunter2@host/bucket", "without a password"},
	} {
		t.Run(name, func(t *testing.T) {
			err := settings.CheckLocation("b", c.value)
			if c.key != cairn.SettingLocation {
				err = checkProtocolValues(&cairn.Setting{Section: c.section, Values: map[string]string{c.key: c.value}}, Config{Gossip: DefaultGossip})
			}
			switch {
			case c.want == "" && err != nil:
				t.Errorf("got %v, want no error", err)
			case c.want != "" && (!errors.Is(err, cairn.ErrInvalid) || !strings.Contains(err.Error(), c.want) || strings.Contains(err.Error(), "hunter2")):
				t.Errorf("got %v, want an error with %q", err, c.want)
			}
		})
	}
}

func TestSavedProtocolsYieldToTheFile(t *testing.T) {
	file := Config{DataDir: t.TempDir(), Listen: DefaultListen, Gossip: DefaultGossip, HTTP: DefaultHTTP}
	file.SMB = &SMBConfig{Port: 4445}
	file.FirstProtocols = []string{"nbd"}
	if got, err := file.WithClusterProtocols(); err != nil || got.NBD == nil {
		t.Errorf("a new node has no NBD: %v", err)
	}
	path := filepath.Join(file.DataDir, "settings.json")
	if err := os.WriteFile(path, []byte(`{"smb":{"values":{"encrypt":"true"},"updated_at":2},"nfs":{"values":{"grace":"3s"},"updated_at":3}}`), 0o600); err != nil {
		t.Fatal(err)
	}
	want := file
	want.NFS = &NFSConfig{Server: NFSGanesha, Grace: "3s"}
	if got, err := file.WithClusterProtocols(); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v; want %+v", got, err, want)
	}

	if err := os.WriteFile(path, []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := file.WithClusterProtocols(); err == nil {
		t.Error("a damaged file counts as empty")
	}
}

func TestValuesThatCutOffClients(t *testing.T) {
	for name, c := range map[string]struct{ section, key, old, next, want string }{
		"port":           {"nbd", "listen", "", "0.0.0.0:10810", "the port"},
		"default port":   {"smb", "port", "", "445", ""},
		"server":         {"nfs", "server", "", "kernel", "server"},
		"default server": {"iscsi", "server", "tgt", "", ""},
		"squash":         {"nfs", "squash", "", "all_squash", "squash"},
		"default squash": {"nfs", "squash", "", "no_root_squash", ""},
		"fewer pools":    {"smb", "ignore_size", "true", "", "ignore_size"},
		"more pools":     {"smb", "ignore_size", "", "true", ""},
	} {
		setting := func(value string) *cairn.Setting {
			if value == "" {
				return &cairn.Setting{Section: c.section}
			}
			return &cairn.Setting{Section: c.section, Values: map[string]string{c.key: value}}
		}
		if got := changedClientKey(setting(c.old), setting(c.next)); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestTargetMustListenInTheFamilyOfItsPortal(t *testing.T) {
	for listen, isValid := range map[string]bool{"0.0.0.0:3260": true, "[::]:3260": false} {
		config, err := neutralConfig().withProtocol(&cairn.Setting{Section: "iscsi", Values: map[string]string{"listen": listen}})
		if err != nil {
			t.Fatal(err)
		}
		if err := checkPortal(cairn.ProtocolISCSI, config); (err == nil) != isValid {
			t.Errorf("%s on a node with IPv4: %v", listen, err)
		}
	}
}

func TestMissingProtocolFailsItsServiceCheck(t *testing.T) {
	set := &protocolSet{servers: make(map[cairn.Protocol]*protocolServer)}
	check := func() error {
		return set.serviceChecks(map[string]settings.State{"nbd": {Reason: "another program has port 10809"}})[cairn.ProtocolNBD].CheckServer()
	}
	if err := check(); err == nil || !strings.Contains(err.Error(), "port 10809") {
		t.Errorf("without a server: %v", err)
	}
	if set.servers[cairn.ProtocolNBD] = new(protocolServer); check() != nil {
		t.Errorf("with a server: %v", check())
	}
}

func TestFileThatWeakensSetting(t *testing.T) {
	var lax, strict Config
	lax.SMB, lax.NFS, lax.NBD = &SMBConfig{}, &NFSConfig{}, &NBDConfig{Plain: true}
	lax.ISCSI, lax.Backups = &ISCSIConfig{}, map[string]BackupConfig{"nas": {Members: true}, "iscsi": {Members: true}}
	strict.SMB, strict.NFS, strict.NBD = &SMBConfig{Encrypt: true}, &NFSConfig{Squash: "root_squash"}, &NBDConfig{}
	strict.Backups = map[string]BackupConfig{"nas": {}}
	for name, c := range map[string]struct {
		file                      Config
		section, key, value, want string
	}{
		"no section":         {Config{}, "smb", "encrypt", "true", ""},
		"no encryption":      {lax, "smb", "encrypt", "true", "encrypt = true"},
		"both encrypt":       {strict, "smb", "encrypt", "true", ""},
		"neither encrypts":   {lax, "smb", "encrypt", "false", ""},
		"no squashing":       {lax, "nfs", "squash", "root_squash", `squash = "root_squash"`},
		"less squashing":     {strict, "nfs", "squash", "all_squash", `squash = "all_squash"`},
		"equal squashing":    {strict, "nfs", "squash", "root_squash", ""},
		"more squashing":     {strict, "nfs", "squash", "no_root_squash", ""},
		"default squashing":  {lax, "nfs", "squash", "no_root_squash", ""},
		"no TLS":             {lax, "nbd", "listen", "[::]:1", "plain = false"},
		"both plain":         {lax, "nbd", "plain", "true", ""},
		"both TLS":           {strict, "nbd", "plain", "false", ""},
		"open to members":    {lax, "backup.nas", "repository", "/mnt/a", "members = false"},
		"both open":          {lax, "backup.nas", "members", "true", ""},
		"both closed":        {strict, "backup.nas", "repository", "/mnt/a", ""},
		"name of a protocol": {lax, "iscsi", "server", "lio", ""},
	} {
		err := c.file.checkOverride(&cairn.Setting{Section: c.section, Values: map[string]string{c.key: c.value}})
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, want %q", name, err, c.want)
		}
	}
	if err := lax.checkOverride(nil); err != nil {
		t.Errorf("without a setting: %v", err)
	}
}
