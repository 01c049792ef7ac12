package kernelhost

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"testing"

	"github.com/cairn-storage/cairn"
)

func newTree(t *testing.T, files map[string]string) string {
	t.Helper()
	root := t.TempDir()
	for name, text := range files {
		path := filepath.Join(root, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(text+"\n"), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	return root
}

func TestIdentity(t *testing.T) {
	const one, two = "11111111-1111-4111-8111-111111111111", "22222222-2222-4222-8222-222222222222"
	for name, test := range map[string]struct {
		files   map[string]string
		nqn, id string
	}{
		"files of nvme-cli": {map[string]string{"etc/nvme/hostnqn": uuidPrefix + one, "etc/nvme/hostid": two}, uuidPrefix + one, two},
		"only a name":       {map[string]string{"etc/nvme/hostnqn": uuidPrefix + one}, uuidPrefix + one, one},
		"only an ID":        {map[string]string{"etc/nvme/hostid": two}, uuidPrefix + two, two},
		"name without UUID": {map[string]string{"etc/nvme/hostnqn": "nqn.a"}, "nqn.a", deriveUUID("nqn.a")},
		// Another value would lock the machine out of its attachments after an upgrade.
		"only a machine ID": {map[string]string{"etc/machine-id": "abc"}, uuidPrefix + "b022ea83-f616-4d57-9be0-6a51bd225e5a", "b022ea83-f616-4d57-9be0-6a51bd225e5a"},
		"empty machine ID":  {files: map[string]string{"etc/machine-id": ""}},
		"options in the ID": {files: map[string]string{"etc/nvme/hostnqn": "nqn.a", "etc/nvme/hostid": two + ",tls"}},
	} {
		t.Run(name, func(t *testing.T) {
			root := newTree(t, test.files)
			nqn, nqnErr := HostNQN(root)
			id, idErr := hostID(root, nqn)
			if err := errors.Join(nqnErr, idErr); (err != nil) != (test.nqn == "") || err == nil && (nqn != test.nqn || id != test.id) {
				t.Errorf("got %q, %q, %v", nqn, id, err)
			}
			if other, err := hostID(root, "nqn.other"); err != nil || other == id {
				t.Errorf("another name has the ID %q (%v)", other, err)
			}
		})
	}
}

func TestKernelNeedsNativeMultipath(t *testing.T) {
	const parameter = "sys/module/nvme_core/parameters/multipath"
	for name, test := range map[string]struct {
		files map[string]string
		want  error
	}{
		"on":           {map[string]string{parameter: "Y"}, nil},
		"off":          {map[string]string{parameter: "N"}, cairn.ErrNotSupported},
		"not compiled": {nil, cairn.ErrNotSupported},
	} {
		if err := checkMultipath(newTree(t, test.files)); !errors.Is(err, test.want) {
			t.Errorf("%s: got %v, want %v", name, err, test.want)
		}
	}
}

func TestLoginCannotAddOptions(t *testing.T) {
	subsystem := cairn.SubsystemNQN("v1", "a1")
	key := cairn.AttachmentDHCHAP("secret").HostKey.Text()
	for name, test := range map[string]struct {
		login Login
		want  error
	}{
		"keys":               {Login{subsystem, "nqn.a", key, key}, nil},
		"no keys":            {Login{Subsystem: subsystem, Host: "nqn.a"}, nil},
		"option in the name": {Login{Subsystem: subsystem, Host: "nqn.a,tls"}, cairn.ErrInvalid},
		"another volume":     {Login{Subsystem: cairn.SubsystemNQN("v2", "a1"), Host: "nqn.a"}, cairn.ErrInvalid},
		"option in a key":    {Login{subsystem, "nqn.a", key, key + ",tls"}, cairn.ErrInvalid},
	} {
		if _, err := test.login.options("v1", netip.MustParseAddrPort("127.0.0.1:26420"), "id"); !errors.Is(err, test.want) {
			t.Errorf("%s: got %v, want %v", name, err, test.want)
		}
	}
}

func TestCompareFindsMissingAndObsoletePaths(t *testing.T) {
	path := func(address string, isLive bool) Path { return Path{Portal: parseAddress(address), IsLive: isLive} }
	missing, obsolete, err := Compare([]Path{
		path("traddr=10.0.0.1,trsvcid=4420,src_addr=10.0.0.9", true), path("traddr=fd00::2,trsvcid=4420", false),
		path("traddr=10.0.0.3,trsvcid=4420", true), path("traddr=10.0.0.4,trsvcid=4420", false),
	}, []string{"10.0.0.1:4420", "[fd00:0::2]:4420", "10.0.0.4:4421"})
	if err != nil || fmt.Sprint(missing) != "[10.0.0.4:4421]" || len(obsolete) != 1 || obsolete[0].Portal.String() != "10.0.0.4:4420" {
		t.Errorf("missing: %v, obsolete: %v, error: %v", missing, obsolete, err)
	}
}
