# nFPM configuration. It packages the files that deploy/packages/build has staged.
name: cairn
arch: ${ARCH}
platform: linux
version: ${VERSION}
section: admin
priority: optional
maintainer: Cairn <packages@cairn-storage.invalid>
description: |
  Storage cluster in one binary
  File shares and volumes with snapshots, replicas and access rules, on ZFS, LVM, btrfs or plain directories.
homepage: https://github.com/cairn-storage/cairn
license: Apache-2.0
recommends: [xfsprogs] # synchronous shares
suggests: [
  btrfs-progs, lvm2, thin-provisioning-tools, zfsutils-linux, e2fsprogs, # pools
  nfs-kernel-server, nfs-ganesha, nfs-ganesha-vfs, # NFS
  samba, samba-vfs-modules, libnss-wrapper, # SMB
  wsdd2, avahi-daemon, # discovery of file servers
  tgt, open-iscsi, # iSCSI
  nftables, iproute2, # automatic failover, share networks
  restic, qemu-utils, xz-utils, # backups, disk images
  clevis, clevis-tpm2, # locked clusters
  winbind, libnss-winbind, krb5-user, nslcd, libnss-ldapd, ldap-utils # security services
  ]
contents:
  - {src: bin/packages/root/usr, dst: /usr, type: tree}
  - {src: deploy/packages/cairn.toml, dst: /etc/cairn/cairn.toml, type: config|noreplace}
  - {src: deploy/packages/needrestart.conf, dst: /etc/needrestart/conf.d/cairn.conf, type: config|noreplace}
deb:
  triggers:
    activate_noawait: [pve-api-updates] # Proxmox reloads its daemons, and with them the plugin.
scripts:
  postinstall: deploy/packages/scripts/installed
  preremove: deploy/packages/scripts/remove
  postremove: deploy/packages/scripts/removed
