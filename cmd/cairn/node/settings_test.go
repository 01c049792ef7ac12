package node

import (
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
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
			err := checkRepositoryLocation("b", c.value)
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
	store, err := loadSettings(file.DataDir)
	for _, row := range []*cairn.Setting{
		{Section: "smb", Values: map[string]string{"encrypt": "true"}, UpdatedAt: 1},
		{Section: "nfs", Values: map[string]string{"grace": "3s"}, UpdatedAt: 2},
		{Section: "nbd", UpdatedAt: 3},
	} {
		err = errors.Join(err, store.save(row.Section, row))
	}
	if err = errors.Join(err, store.save("nbd", nil)); err != nil {
		t.Fatal(err)
	}
	want := file
	want.NFS = &NFSConfig{Server: NFSGanesha, Grace: "3s"}
	if got, err := file.WithClusterProtocols(); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v; want %+v", got, err, want)
	}

	if err := os.WriteFile(filepath.Join(file.DataDir, settingsFile), []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := file.WithClusterProtocols(); err == nil {
		t.Error("a damaged file counts as empty")
	}
}

func TestSettingIsNotAcceptedUnlessSaved(t *testing.T) {
	store, err := loadSettings(filepath.Join(t.TempDir(), "missing"))
	if err != nil {
		t.Fatal(err)
	}
	if err := store.save("smb", &cairn.Setting{Section: "smb", UpdatedAt: 1}); err == nil || store.saved("smb") != nil {
		t.Errorf("got %v and %v, want an error and no setting", err, store.saved("smb"))
	}
}
