//go:build lab

package lab_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/internal/fileserver/directory/directorytest"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestLabKerberos mounts a share with sec=krb5p, with the kernel's client and a KDC in the tenant's
// VLAN. Weaker flavours and users without a ticket must be denied.
func TestLabKerberos(t *testing.T) {
	c := startTenants(t, 1, "ganesha", "", "shop")[0]
	kdc := c.attachKDC()
	share := c.createShare("docs", "nfs")
	host := c.startKerberosClient(kdc, share)

	m, err := c.tryMount("nfs", host, share.GetId(), "sec=krb5p")
	mustSucceed(t, err)
	m.write("root")
	m.expectFiles("root")
	mustSucceed(t, os.Chmod(m.dir, 0o777))
	c.logPhase("mounted with krb5p")

	if out, err := c.runAs(directorytest.AliceID+1, "cat "+m.dir+"/root"); !strings.Contains(fmt.Sprint(err), "Permission denied") {
		t.Errorf("a user without a ticket: got %q, %v; want a denial", out, err)
	}
	_, err = c.runAs(directorytest.AliceID, fmt.Sprintf("echo %s | kinit alice && printf shopalice >%s/alice", directorytest.UserPassword, m.dir))
	mustSucceed(t, err)
	m.expectFiles("root", "alice")
	// Without LDAP, every principal but a host's is the anonymous user.
	if owners := strings.Fields(runCommand(t, "stat", "-c", "%u", m.dir+"/root", m.dir+"/alice")); owners[0] != "0" || owners[1] == "0" {
		t.Errorf("the files of the host and of alice have the owners %v", owners)
	}
	m.unmount()
	for _, flavour := range []string{"sys", "krb5", "krb5i"} {
		c.expectNoMount("Operation not permitted", "nfs", host, share.GetId(), "sec="+flavour)
	}
}

// attachKDC starts a KDC at the client's address, and makes the tenant's network require krb5p.
func (c *tenant) attachKDC() *directorytest.Server {
	c.Helper()
	kdc, service := directorytest.StartKDC(c.T, c.client.NetworkNamespace())
	password := filepath.Join(c.TempDir(), "password")
	writeFile(c.T, password, service.Password)
	c.run(nil, "security-service", "create", "kdc", "kerberos", "--domain", service.Domain, "--servers", tenantClient, "--user", service.User,
		"--password-file", password, "--nfs-security", "krb5p")
	c.run(nil, "share-network", "attach", "net", "kdc")
	return kdc
}

// startKerberosClient gives the client a host key and starts rpc.gssd. It returns the host name of
// the share's server.
func (c *tenant) startKerberosClient(kdc *directorytest.Server, share *cairnv1.Share) (host string) {
	c.Helper()
	host, own := c.getShareServer(share).GetName()+"."+directorytest.UnixDomain, c.client.Name+"."+directorytest.UnixDomain
	kdc.MustRun("sh", "-ec", "kadmin.local addprinc -randkey $0; kadmin.local ktadd -k /run/data/client.keytab $0", "host/"+own)
	c.replaceFile("/etc/krb5.conf", readFile(c.T, kdc.KerberosConfig()))
	c.replaceFile("/etc/hosts", fmt.Sprintf("127.0.0.1 localhost\n%s %s\n%s %s %s", tenantServer, host, tenantClient, own, c.client.Name))
	// rpc.gssd looks up the users for whom it logs in.
	c.replaceFile("/etc/passwd", readFile(c.T, "/etc/passwd")+
		fmt.Sprintf("\nalice:x:%[1]d:%[1]d::/:/bin/sh\nbob:x:%[2]d:%[2]d::/:/bin/sh", directorytest.AliceID, directorytest.AliceID+1))
	runCommand(c.T, "modprobe", "rpcsec_gss_krb5")
	// The command returns once the daemon is ready.
	c.client.Must("rpc.gssd", "-p", "/run/rpc_pipefs", "-k", filepath.Join(filepath.Dir(kdc.KerberosConfig()), "client.keytab"))
	return host
}

// replaceFile changes a file of the guest until the test ends.
func (c *tenant) replaceFile(path, text string) {
	c.Helper()
	old := readFile(c.T, path)
	c.Cleanup(func() { writeFile(c.T, path, old+"\n") })
	writeFile(c.T, path, text+"\n")
}

func (c *tenant) getShareServer(share *cairnv1.Share) *cairnv1.ShareServer {
	c.Helper()
	api, err := c.cluster.API()
	mustSucceed(c.T, err)
	response, err := api.ShareServers().GetShareServer(c.Context(), &cairnv1.GetShareServerRequest{Server: share.GetServer()})
	mustSucceed(c.T, err)
	return response.GetServer()
}

// runAs runs a shell script on the client as a user.
func (c *tenant) runAs(user int, script string) (string, error) {
	ctx, cancel := context.WithTimeout(c.Context(), 2*time.Minute)
	defer cancel()
	id := strconv.Itoa(user)
	result, err := c.client.Run(ctx, tool.Cmd{Name: "setpriv", Args: []string{"--reuid", id, "--regid", id, "--clear-groups", "sh", "-c", script}})
	return string(result.Stdout), err
}
