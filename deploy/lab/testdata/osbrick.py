"""usage: osbrick.py URL DIR STORAGE_PROTOCOL

Creates a volume, and attaches, extends and detaches it in Nova's order. Writes DIR/data at offset 0
and, after the extension, at 1 GiB. Prints the volume's ID. DIR also has ca.pem and admin's password.
"""
import json
import logging
import os
import pathlib
import ssl
import subprocess
import sys
import time
import urllib.request
import uuid

import os_brick
from os_brick import exception, privileged
from os_brick.initiator import connector
from oslo_concurrency import lockutils
from oslo_config import cfg

GIB = 1 << 30
url, directory, protocol = sys.argv[1], pathlib.Path(sys.argv[2]), sys.argv[3]
tls = ssl.create_default_context(cafile=directory / 'ca.pem')
headers = {'Content-Type': 'application/json', 'OpenStack-API-Version': 'volume 3.44'}


def send(method, path, body=None):
    request = urllib.request.Request(url + path, body and json.dumps(body).encode(), headers, method=method)
    try:
        return urllib.request.urlopen(request, context=tls, timeout=120)
    except urllib.error.HTTPError as e:
        sys.exit(f'{method} {path}: {e.code} {e.read()}')


def cinder(method, path, body=None):
    return json.loads(send(method, '/volume/v3' + path, body).read() or 'null')


def await_volume(status, size):
    while (v := cinder('GET', volume_path)['volume'])['status'] in ('creating', 'extending'):
        time.sleep(0.5)
    assert (v['status'], v['size']) == (status, size), v


def write(device, offset):
    with open(device, 'r+b') as disk:
        disk.seek(offset)
        disk.write((directory / 'data').read_bytes())
        disk.flush()
        os.fsync(disk.fileno())


logging.basicConfig()
lockutils.set_defaults(str(directory))
os_brick.setup(cfg.CONF)
privileged.default.set_client_mode(False)  # This process is root, and needs no helper.

user = {'id': 'admin', 'password': (directory / 'password').read_text()}
login = {'identity': {'methods': ['password'], 'password': {'user': user}}, 'scope': {'project': {'id': 'default'}}}
headers['X-Auth-Token'] = send('POST', '/identity/v3/auth/tokens', {'auth': login}).headers['X-Subject-Token']
cinder('POST', '/types', {'volume_type': {'name': 'san', 'extra_specs': {'storage_protocol': protocol}}})
volume = cinder('POST', '/volumes', {'volume': {'size': 1, 'volume_type': 'san'}})['volume']['id']
volume_path = '/volumes/' + volume
await_volume('available', 1)

reservation = {'volume_uuid': volume, 'instance_uuid': str(uuid.uuid4())}
attachment_path = '/attachments/' + cinder('POST', '/attachments', {'attachment': reservation})['attachment']['id']
host = connector.get_connector_properties(None, '127.0.0.1', multipath=False, enforce_multipath=False)
info = cinder('PUT', attachment_path, {'attachment': {'connector': host}})['attachment']['connection_info']
assert info['driver_volume_type'] == {'iSCSI': 'iscsi', 'iSER': 'iser', 'FC': 'fibre_channel', 'NVMe-oF': 'nvmeof'}[protocol], info
if protocol == 'FC':
    assert info['initiator_target_map'] == {port: info['target_wwn'] for port in host['wwpns']}, info
transport = 'iser' if protocol == 'iSER' else 'default'  # Nova's volume driver chooses it.
brick = connector.InitiatorConnector.factory(info['driver_volume_type'], None, device_scan_attempts=5, transport=transport)
device = brick.connect_volume(info)
cinder('POST', attachment_path + '/action', {'os-complete': None})
await_volume('in-use', 1)
write(device['path'], 0)

cinder('POST', volume_path + '/action', {'os-extend': {'new_size': 2}})
await_volume('in-use', 2)
subprocess.run(['udevadm', 'settle'], check=True)  # os-brick finds the disk by its link.
size = brick.extend_volume({**info, 'device_path': device['path']})  # Nova adds the path too.
assert size == 2 * GIB, size
write(device['path'], GIB)

cinder('POST', volume_path + '/action', {'os-begin_detaching': None})
brick.disconnect_volume(info, device)
assert not os.listdir('/sys/class/iscsi_session') and not os.path.exists(device['path'])
cinder('DELETE', attachment_path)
await_volume('available', 2)
try:
    brick.connect_volume(info)
except (exception.VolumeDeviceNotFound, exception.NoFibreChannelVolumeDeviceFound):
    print(volume)
else:
    sys.exit('the host can still connect after the deletion of its attachment')
