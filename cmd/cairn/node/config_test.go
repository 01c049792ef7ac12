package node

import (
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/cairn-storage/cairn"
)

const goodConfig = `data_dir = "/var/lib/cairn"
listen = "10.0.0.1:7450"
[[pool]]
name = "data"
driver = "dir"
path = "/srv/cairn"
`

func TestParseConfig(t *testing.T) {
	cfg, err := ParseConfig([]byte(goodConfig))
	if err != nil {
		t.Fatal(err)
	}
	if got := cfg.advertisedAddress(cfg.Listen); got != "10.0.0.1:7450" {
		t.Errorf("advertised address = %q", got)
	}
	if cfg.Pools[0].OverSubscriptionPercent != 100 {
		t.Errorf("over-subscription = %d, want 100 by default", cfg.Pools[0].OverSubscriptionPercent)
	}
	if cfg.HTTP != DefaultHTTP {
		t.Errorf("http = %q, want the default", cfg.HTTP)
	}
}

func TestParseConfigRejectsInvalid(t *testing.T) {
	const network = "[[share_servers.networks]]\nname = \"a\"\ndevice = \"eth1\"\n"
	const peers = "vxlan_peers = [\"10.1.0.1\"]\n"
	renamed := strings.Replace(network, `"a"`, `"b"`, 1)
	const domain = "[smb.domain]\nname = \"corp.test\"\nuser = \"joiner\"\npassword_file = \"/p\"\n"
	cases := map[string]struct{ config, want string }{
		"domain without computer":           {goodConfig + domain, `smb.domain: computer ""`},
		"long computer name":                {goodConfig + domain + "computer = \"sixteen-letters1\"\n", "want at most 15 letters"},
		"name server by name":               {goodConfig + domain + "computer = \"a\"\ndns = [\"dc\"]\n", `"dc"`},
		"relative password file":            {goodConfig + strings.Replace(domain, "/p", "p", 1), "absolute path of its password_file"},
		"negative unused delay":             {goodConfig + "[share_servers]\nunused_delay = \"-1s\"\n", `share_servers.unused_delay "-1s"`},
		"unknown NFS server":                {goodConfig + "[share_servers]\nnfs_server = \"knfsd\"\n", `share_servers.nfs_server "knfsd": want kernel or ganesha`},
		"kernel with shared file systems":   {goodConfig + "[share_servers]\nnfs_server = \"kernel\"\nallow_shared_file_systems = true\n", "allow_shared_file_systems is set"},
		"one device, two networks":          {goodConfig + network + renamed, `device or VXLAN port of network "a"`},
		"one port, two networks":            {goodConfig + network + peers + renamed + peers, `device or VXLAN port of network "a"`},
		"peers and group":                   {goodConfig + network + peers + "vxlan_group = \"239.1.1.1\"\n", "either vxlan_peers or vxlan_group"},
		"unicast group":                     {goodConfig + network + "vxlan_group = \"10.1.1.1\"\n", "want a multicast address"},
		"peers of two IP versions":          {goodConfig + network + "vxlan_peers = [\"10.1.0.1\", \"fd00::1\"]\n", "of one IP version"},
		"unknown key":                       {"data_dir = \"/d\"\nlisen = \"x\"\n", `line 2: unknown key "lisen"`},
		"unknown key in pool":               {goodConfig + "sise = 1\n", `line 7: unknown key "pool.sise"`},
		"not TOML":                          {"data_dir = \"/d\"\nname = \n", "line 2"},
		"wrong type":                        {"data_dir = 7\n", "line 1"},
		"no data directory":                 {"name = \"n1\"\n", "data_dir: is missing"},
		"relative directory":                {"data_dir = \"d\"\n", "must be an absolute path"},
		"address without port":              {"data_dir = \"/d\"\nlisten = \"10.0.0.1\"\n", "want host:port"},
		"wildcard listen without advertise": {"data_dir = \"/d\"\nlisten = \"0.0.0.0:7450\"\n", "advertise: is missing"},
		"name with slash":                   {"data_dir = \"/d\"\nname = \"a/b\"\n", "character '/' is not allowed"},
		"two pools, one name":               {goodConfig + goodConfig[strings.Index(goodConfig, "[["):], "configured twice"},
		"unknown driver":                    {strings.Replace(goodConfig, `"dir"`, `"tape"`, 1), `driver "tape" is not known; supported drivers: btrfs, dir, lvm, zfs`},
		"relative pool":                     {strings.Replace(goodConfig, "/srv/", "srv/", 1), "must be an absolute path"},
		"reserved too much":                 {goodConfig + "reserved_percent = 100\n", "must be 0 to 99"},
		"ratio below one":                   {goodConfig + "over_subscription_percent = 50\n", "must be 100 to 10000"},
		"size with unknown unit":            {goodConfig + "max_size = \"10GX\"\n", "max_size"},
		"zfs without dataset":               {strings.Replace(goodConfig, `"dir"`, `"zfs"`, 1), "pool.zfs.dataset is missing"},
		"zfs with path":                     {strings.Replace(goodConfig, `"dir"`, `"zfs"`, 1) + "[pool.zfs]\ndataset = \"tank\"\n", "not for driver zfs"},
		"dir with zfs":                      {goodConfig + "[pool.zfs]\ndataset = \"tank\"\n", "has a section pool.zfs"},
		"lvm without section":               {strings.Replace(goodConfig, `"dir"`, `"lvm"`, 1), "pool.lvm.volume_group is missing"},
		"thick lvm with ratio":              {strings.Replace(goodConfig[:strings.Index(goodConfig, "path")], `"dir"`, `"lvm"`, 1) + "over_subscription_percent = 150\n[pool.lvm]\nvolume_group = \"data\"\n", "thick volumes use their full size"},
		"lvm with path":                     {strings.Replace(goodConfig, `"dir"`, `"lvm"`, 1) + "[pool.lvm]\nvolume_group = \"data\"\nthin_pool = \"cairn\"\n", "not for driver lvm"},
		"lvm with odd disk":                 {strings.Replace(goodConfig[:strings.Index(goodConfig, "path")], `"dir"`, `"lvm"`, 1) + "[pool.lvm]\nvolume_group = \"data\"\nthin_pool = \"cairn\"\ndisks = [\"sdb\"]\n", `pool.lvm.disks: "sdb"`},
		"lvm with odd file system":          {strings.Replace(goodConfig[:strings.Index(goodConfig, "path")], `"dir"`, `"lvm"`, 1) + "[pool.lvm]\nvolume_group = \"data\"\nthin_pool = \"cairn\"\nfilesystem = \"btrfs\"\n", `pool.lvm.filesystem "btrfs": want one of ["ext4" "xfs"]`},
		"lvm with thick shares":             {strings.Replace(goodConfig[:strings.Index(goodConfig, "path")], `"dir"`, `"lvm"`, 1) + "[pool.lvm]\nvolume_group = \"data\"\nfilesystem = \"xfs\"\n", "file shares need their own pool.lvm.thin_pool"},
		"dir with lvm":                      {goodConfig + "[pool.lvm]\nvolume_group = \"data\"\n", "has a section pool.lvm"},
		"nfs server":                        {goodConfig + "[nfs]\nserver = \"samba\"\n", `want kernel or ganesha`},
		"nfs address":                       {goodConfig + "[nfs]\nserver = \"kernel\"\naddresses = [\"here\"]\n", "want an IP address"},
		"kernel with a port":                {goodConfig + "[nfs]\nserver = \"kernel\"\nport = 2050\n", "are for server"},
		"gateway without unit":              {goodConfig + "[gateway]\nwait = \"5\"\n", "gateway.wait"},
		"gateway wait too long":             {goodConfig + "[gateway]\nwait = \"1h\"\n", "at most 5m"},
		"rate without a number":             {goodConfig + "[replication]\nrate = \"fast\"\n", "replication.rate"},
		"rate in MX":                        {goodConfig + "[replication]\nrate = \"100MX\"\n", "want bytes per second, such as 100MiB"},
		"scrub schedule in seconds":         {goodConfig + "[scrub]\nschedule = \"5s\"\n", "scrub.schedule"},
		"scrub rate below one step":         {goodConfig + "[scrub]\nrate = \"64KiB\"\n", "scrub.rate"},
		"zero rate":                         {goodConfig + "[replication]\nrate = \"0\"\n", "replication.rate"},
		"rate too low":                      {goodConfig + "[replication]\nrate = \"7KiB\"\n", "less than 64KiB"},
		"compression":                       {goodConfig + "[replication]\ncompression = \"gzip\"\n", "want none or zstd"},
		"kernel with ignore_size":           {goodConfig + "[nfs]\nserver = \"kernel\"\nignore_size = true\n", "are for server"},
		"iscsi server":                      {goodConfig + "[iscsi]\nserver = \"scst\"\n", `iscsi.server "scst": want lio or tgt`},
		"iscsi address":                     {goodConfig + "[iscsi]\nserver = \"tgt\"\nlisten = [\"here:3260\"]\n", "want an IP address with a port"},
		"two iscsi ports":                   {goodConfig + "[iscsi]\nserver = \"tgt\"\nlisten = [\"10.0.0.1:3260\", \"10.0.0.2:3261\"]\n", "has another port than 10.0.0.1:3260"},
		"log level":                         {"data_dir = \"/d\"\n[log]\nlevel = \"loud\"\n", "log.level"},
		"log traces":                        {"data_dir = \"/d\"\n[log]\ntraces = \"collector:4318\"\n", "want a URL of a collector"},
		"log traces with a key":             {"data_dir = \"/d\"\n[log]\ntraces = \"http://collector:4318/v1/traces?key=s\"\n", "OTEL_EXPORTER_OTLP_HEADERS"},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			_, err := ParseConfig([]byte(c.config))
			if err == nil || !strings.Contains(err.Error(), c.want) {
				t.Fatalf("error = %v, want one with %q", err, c.want)
			}
			if !errors.Is(err, cairn.ErrInvalid) {
				t.Errorf("error does not wrap ErrInvalid: %v", err)
			}
			if strings.Contains(err.Error(), "\n") {
				t.Errorf("error has more than one line: %q", err)
			}
		})
	}
}

func TestReplicationConfig(t *testing.T) {
	cfg, err := ParseConfig([]byte(goodConfig + "[replication]\nrate = \"1.5MiB\"\ncompression = \"zstd\"\n"))
	if err != nil {
		t.Fatal(err)
	}
	if rate, err := cfg.Replication.rateLimit(); err != nil || rate != 3<<19 || cfg.Replication.Compression != "zstd" {
		t.Errorf("rate %d, %v, compression %q", rate, err, cfg.Replication.Compression)
	}
	for _, text := range []string{"", "[replication]\ncompression = \"none\"\n"} {
		cfg, err := ParseConfig([]byte(goodConfig + text))
		if rate, _ := cfg.Replication.rateLimit(); err != nil || rate != 0 {
			t.Errorf("%q: rate %d, %v", text, rate, err)
		}
	}
}

// TestConfigErrorMessages checks that an error names the file, the line, the key and the expected
// value, in TOML terms rather than Go terms.
func TestConfigErrorMessages(t *testing.T) {
	for name, c := range map[string]struct{ config, want string }{
		"number for a duration":   {goodConfig + "[gateway]\nwait = 15\n", `:8: gateway.wait: want a duration in quotes, such as "15s"`},
		"text for a number":       {goodConfig + "reserved_percent = \"10\"\n", `:7: pool.reserved_percent: want a whole number without quotes, such as 10`},
		"text in a named section": {"data_dir = \"/d\"\n[backup.nas]\nmembers = \"yes\"\n", `:3: backup.nas.members: want true or false, without quotes`},
		"text for a boolean":      {"data_dir = \"/d\"\n[nfs]\nserver = \"ganesha\"\nignore_size = \"yes\"\n", `:4: nfs.ignore_size: want true or false, without quotes`},
		"text for a list":         {"data_dir = \"/d\"\nseeds = \"n2:7450\"\n", `:2: seeds: want a list of addresses, such as ["10.0.0.2:7450", "10.0.0.3:7450"]`},
		"number for a label":      {"data_dir = \"/d\"\n[labels]\nrack = 7\n", `:3: labels.rack: want text in quotes`},
		"text for a section":      {"data_dir = \"/d\"\npool = \"data\"\n", `:2: pool: want a section [[pool]] for each pool`},
		"section for text":        {"data_dir = \"/d\"\n[http]\nname = \"n1\"\n", `:2: http: want host:port in quotes, such as "10.0.0.1:7452"`},
		"wrong duration":          {"data_dir = \"/d\"\n\n[gateway]\nwait = \"5\"\n", `:4: gateway.wait "5": want a time such as 15s`},
		"in the second pool":      {goodConfig + strings.Replace(goodConfig[strings.Index(goodConfig, "[["):], "/srv/", "srv/", 1), `:10: pool "data": path "srv/cairn": must be an absolute path`},
		"missing in a section":    {goodConfig + "\n[[pool]]\ndriver = \"dir\"\n", `:8: pool`},
		"key without certificate": {"data_dir = \"/d\"\n[https]\nkey = \"/k\"\n", `:2: https: certificate and key belong together`},
		"seed without a port":     {"data_dir = \"/d\"\nseeds = [\"n2\"]\n", `:2: seeds "n2": want host:port`},
	} {
		t.Run(name, func(t *testing.T) {
			file := filepath.Join(t.TempDir(), "n1.toml")
			if err := os.WriteFile(file, []byte(c.config), 0o600); err != nil {
				t.Fatal(err)
			}
			_, err := LoadConfig(file)
			if err == nil || !strings.HasPrefix(err.Error(), file+c.want) {
				t.Errorf("%v, want …%s", err, c.want)
			}
		})
	}
}

// TestConfigAcceptsWindowsEncodings checks that the encodings and line endings of Notepad are
// accepted.
func TestConfigAcceptsWindowsEncodings(t *testing.T) {
	text := strings.ReplaceAll(goodConfig, "\n", "\r\n") + "[labels]\r\nsite = \"Köln\"\r\n"
	units := utf16.Encode([]rune("\ufeff" + text))
	little, big := make([]byte, 0, 2*len(units)), make([]byte, 0, 2*len(units))
	for _, unit := range units {
		little, big = binary.LittleEndian.AppendUint16(little, unit), binary.BigEndian.AppendUint16(big, unit)
	}
	for name, data := range map[string][]byte{"UTF-8": []byte("\ufeff" + text), "UTF-16 LE": little, "UTF-16 BE": big} {
		cfg, err := ParseConfig(data)
		if err != nil || cfg.DataDir != "/var/lib/cairn" || cfg.Labels["site"] != "Köln" || len(cfg.Pools) != 1 {
			t.Errorf("%s: %+v, %v", name, cfg, err)
		}
	}
}

// TestCertificateCoversAllNodeAddresses checks that the certificate covers every name and address
// of the node.
func TestCertificateCoversAllNodeAddresses(t *testing.T) {
	cfg, err := ParseConfig([]byte(goodConfig[:strings.Index(goodConfig, "[[")] +
		"http = \"10.0.0.2:7452\"\n[https]\nurl = \"https://files.example.com:8443\"\nnames = [\"10.0.0.100\", \"nas\"]\n"))
	if err != nil {
		t.Fatal(err)
	}
	want := []string{"10.0.0.1", "10.0.0.2", "files.example.com", "10.0.0.100", "nas", "127.0.0.1", "::1", "localhost"}
	if got := cfg.Hosts(); !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
}

// TestChangedConfigKeysAreListed checks that each change is reported by its key, without a pool
// index.
func TestChangedConfigKeysAreListed(t *testing.T) {
	before, err := ParseConfig([]byte(goodConfig))
	if err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct{ config, want string }{
		"nothing":     {goodConfig, ""},
		"settings":    {strings.Replace(goodConfig, "10.0.0.1", "10.0.0.2", 1) + "reserved_percent = 5\n[gateway]\nwait = \"1s\"\n[labels]\na = \"b\"\n", "listen labels gateway.wait pool.reserved_percent"},
		"added pool":  {goodConfig + "[[pool]]\nname = \"more\"\ndriver = \"dir\"\npath = \"/more\"\n", "pool"},
		"nfs":         {goodConfig + "[nfs]\nserver = \"kernel\"\n", "nfs"},
		"certificate": {goodConfig + "[https]\ncertificate = \"/c\"\nkey = \"/k\"\n", "https.certificate https.key"},
	} {
		after, err := ParseConfig([]byte(c.config))
		if err != nil {
			t.Fatal(err)
		}
		if got := strings.Join(changedConfigKeys("", reflect.ValueOf(before), reflect.ValueOf(after)), " "); got != c.want {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}
