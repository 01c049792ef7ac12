package systemtest

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// TestAttachPrintsDiskForQEMUAndLibvirt gives the printed options to QEMU, and validates the XML
// with libvirt's schema.
func TestAttachPrintsDiskForQEMUAndLibvirt(t *testing.T) {
	t.Parallel()
	const schema = "/usr/share/libvirt/schemas/domain.rng"
	for _, file := range []string{"/usr/bin/qemu-system-x86_64", "/usr/bin/xmllint", "/usr/sbin/tgtd", schema} {
		if _, err := os.Stat(file); err != nil || os.Geteuid() != 0 {
			t.Skipf("needs root and %s: apt-get install qemu-system-x86 qemu-block-extra libxml2-utils libvirt0 tgt libiscsi-bin", file)
		}
	}
	c := newCluster(t)
	server, err := c.Prepare()
	c.mustSucceed(err)
	if !(&volumeHost{cluster: c}).configureISCSI(server) {
		t.Skip("needs iSCSI")
	}
	c.mustSucceed(c.Start(t.Context(), 1))
	tlsDir := newVolumeHost(c).dir
	c.mustRun(nil, "type", "create", "large", "--format", "block", "--spec", "sector_size=4096")
	for name, test := range map[string]struct {
		create, attach  []string
		command, result string
		inQEMU, inXML   string
	}{
		"nbd":       {[]string{"--proto", "nbd"}, nil, "write -P 7 0 4k", "wrote 4096/4096", "reconnect-delay", "tls='yes'"},
		"read-only": {[]string{"--proto", "nbd"}, []string{"--read-only"}, "read -P 0 0 4k", "read 4096/4096", "read-only=on", "<readonly/>"},
		"sectors":   {[]string{"--proto", "nbd", "--type", "large"}, nil, "write 0 4k", "wrote 4096/4096", "logical_block_size=4096", "logical_block_size='4096'"},
		"iscsi":     {[]string{"--proto", "iscsi"}, []string{"--initiator", "iqn.2020-01.org.example:web1"}, "write 0 4k", "wrote 4096/4096", "password-secret", "<auth "},
	} {
		t.Run(name, func(t *testing.T) {
			c := c.forSubtest(t)
			c.mustRun(nil, append([]string{"volume", "create", name, "--size", "8MiB"}, test.create...)...)
			attach := func(want string, flags ...string) string {
				o := c.runCLI(slices.Concat([]string{"volume", "attach", name, "--host", "web1"}, test.attach, flags)...)
				if o.code != 0 || !strings.Contains(o.stdout, want) {
					t.Fatalf("%s: exit %d, want %q in: %s%s", o.command, o.code, want, o.stdout, o.stderr)
				}
				return o.stdout
			}
			options := attach(test.inQEMU, "--format", "qemu", "--tls-dir", tlsDir)
			_, node, _ := strings.Cut(options, "node-name=")
			// share-rw lets the monitor write beside the device.
			qemu := exec.CommandContext(t.Context(), "qemu-system-x86_64", append(strings.Fields(options),
				"-global", "virtio-blk-pci.share-rw=on", "-S", "-nodefaults", "-display", "none", "-monitor", "stdio")...)
			qemu.Stdin = strings.NewReader("qemu-io " + strings.Fields(node)[0] + ` "` + test.command + "\"\nquit\n")
			if out, err := qemu.CombinedOutput(); err != nil || !strings.Contains(string(out), test.result) {
				t.Errorf("QEMU with\n%s: %v; want %q in %q", options, err, test.result, out)
			}

			file := filepath.Join(t.TempDir(), "domain.xml")
			disk := attach(test.inXML, "--format", "libvirt", "--target", "vdc")
			c.mustSucceed(os.WriteFile(file, []byte("<domain type='qemu'><name>a</name><os><type>hvm</type></os><devices>"+disk+"</devices></domain>"), 0o600))
			if _, err := runProgram(t.Context(), "xmllint", "--noout", "--relaxng", schema, file); err != nil {
				t.Errorf("%v\n%s", err, disk)
			}
		})
	}
	for _, flags := range [][]string{
		{"--format", "xen"}, {"--format", "qemu", "--here"}, {"--format", "qemu", "-o", "json"},
		{"--tls-dir", "/a,b", "--format", "qemu"}, {"--tls-dir", "/a"}, {"--target", "a'", "--format", "libvirt"},
	} {
		c.runCLI(append([]string{"volume", "attach", "nbd"}, flags...)...).expectFailure(t, exitUsage, flags[0])
	}
}
