package dev

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/cairn-storage/cairn"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// cloudName is the cluster's name in clouds.yaml.
const cloudName = "cairn"

const cloudsFormat = `clouds:
  %s:
    auth:
      auth_url: https://%s/identity/v3
      username: admin
      password: %s
      user_domain_name: Default
      project_name: %s
      project_domain_name: Default
    cacert: %q
    volume_api_version: "3.70"
`

// openrcFormat has the same credentials, for the commands cinder and manila.
const openrcFormat = `export OS_AUTH_URL=https://%s/identity/v3
export OS_USERNAME=admin OS_PASSWORD=%s OS_USER_DOMAIN_NAME=Default
export OS_PROJECT_NAME=%s OS_PROJECT_DOMAIN_NAME=Default
export OS_CACERT=%s
`

// announceOpenStack writes clouds.yaml if it is missing, and prints how to use it.
func (c *cluster) announceOpenStack(ctx context.Context) error {
	file := filepath.Join(c.config.DataDir, "clouds.yaml")
	_, err := os.Stat(file)
	if errors.Is(err, fs.ErrNotExist) {
		err = c.writeClouds(ctx, file)
	}
	if err != nil {
		return fmt.Errorf("clouds.yaml: %w", err)
	}
	if c.members[0].config.NFS == nil {
		c.printProgress("NFS is off, because it needs root and the packages nfs-ganesha and nfs-ganesha-vfs; create shares with the protocol WEBDAV")
	}
	if c.members[0].config.ISCSI == nil {
		c.printProgress("iSCSI is off, because it needs root and the package tgt; volumes are served over NBD")
	}
	fmt.Fprintf(c.config.Out, "export OS_CLIENT_CONFIG_FILE=%s\nexport OS_CLOUD=%s\n", shellQuote(file), cloudName)
	return nil
}

// defaultLimits returns quotas like those that Manila and Cinder start with. Their tools compute
// with limits, and do not expect -1.
func defaultLimits() (limits []*cairnv1.Limit) {
	const size = 1000 << 30
	for resource, limit := range map[cairn.QuotaResource]int64{
		cairn.QuotaShares: 50, cairn.QuotaLogicalSize: size, cairn.QuotaSnapshots: 50, cairn.QuotaSnapshotSize: size,
		cairn.QuotaGroups: 50, cairn.QuotaGroupSnapshots: 50, cairn.QuotaReplicas: 100, cairn.QuotaReplicaSize: size,
		cairn.QuotaVolumes: 50, cairn.QuotaVolumeTotalSize: size, cairn.QuotaVolumeSnapshots: 50, cairn.QuotaVolumeGroups: 10,
		cairn.QuotaShareNetworks: 10, cairn.QuotaDocuments + "cinder.backup": 10, cairn.QuotaDocumentSize + "cinder.backup": size,
	} {
		limits = append(limits, &cairnv1.Limit{Resource: string(resource), Limit: limit})
	}
	return limits
}

// writeClouds sets the default quotas and the administrator's password. It writes the file last, so
// an interrupted start repeats all of it.
func (c *cluster) writeClouds(ctx context.Context, file string) error {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	api, err := c.dial()
	if err != nil {
		return err
	}
	defer api.Close()
	if _, err := api.Quotas().SetLimits(ctx, &cairnv1.SetLimitsRequest{Defaults: true, Limits: defaultLimits()}); err != nil {
		return err
	}
	password := "pw" + rand.Text() // The letters keep YAML from reading a number.
	if _, err := api.Accounts().SetPassword(ctx, &cairnv1.SetPasswordRequest{Password: password}); err != nil {
		return err
	}
	ca := filepath.Join(c.config.DataDir, "ca.pem")
	address := c.members[0].config.HTTP
	openrc := fmt.Appendf(nil, openrcFormat, address, password, cairn.DefaultProject, shellQuote(ca))
	if err := replaceFile(filepath.Join(c.config.DataDir, "openrc"), openrc, 0o600); err != nil {
		return err
	}
	return replaceFile(file, fmt.Appendf(nil, cloudsFormat, cloudName, address, password, cairn.DefaultProject, ca), 0o600)
}
