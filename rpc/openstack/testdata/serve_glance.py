"""Serves Debian's python3-glance on descriptor 3, with SQLite and a file store.

usage: serve_glance.py DIR KEYSTONE_URL PROJECT PASSWORD [CA_FILE]
Glance validates tokens as the Keystone user "admin" in PROJECT.
"""
import os
import subprocess
import sys

directory, keystone, project, password, *ca = sys.argv[1:]
config = os.path.join(directory, "glance-api.conf")
with open(config, "w") as file:
    file.write(f"""[DEFAULT]
use_stderr = true
default_log_levels = glance=WARN,glance_store=WARN,keystonemiddleware=ERROR,werkzeug=WARN
[database]
connection = sqlite:///{directory}/glance.db
[oslo_policy]
policy_file = {directory}/policy.yaml
[glance_store]
filesystem_store_datadir = {directory}/images
[keystone_authtoken]
auth_type = password
auth_url = {keystone}
www_authenticate_uri = {keystone}
username = admin
password = {password}
project_name = {project}
user_domain_name = Default
project_domain_name = Default
{"cafile = " + ca[0] if ca else ""}
""")
with open(os.path.join(directory, "policy.yaml"), "w") as file:
    file.write("download_image: not 'restricted':%(name)s\n")
with open(os.path.join(directory, "glance-api-paste.ini"), "w") as file:
    file.write("""[pipeline:glance-api]
pipeline = versionnegotiation authtoken context rootapp
[filter:versionnegotiation]
paste.filter_factory = glance.api.middleware.version_negotiation:VersionNegotiationFilter.factory
[filter:authtoken]
paste.filter_factory = keystonemiddleware.auth_token:filter_factory
delay_auth_decision = true
[filter:context]
paste.filter_factory = glance.api.middleware.context:ContextMiddleware.factory
[composite:rootapp]
paste.composite_factory = glance.api:root_app_factory
/: apiversions
/v2: apiv2app
[app:apiversions]
paste.app_factory = glance.api.versions:create_resource
[app:apiv2app]
paste.app_factory = glance.api.v2.router:API.factory
""")
manage = "from glance.cmd.manage import main; main()"
result = subprocess.run([sys.executable, "-c", manage, "--config-file", config, "db_sync"], capture_output=True, text=True)
if result.returncode != 0:
    sys.exit(result.stdout + result.stderr)

os.environ["OS_GLANCE_CONFIG_DIR"] = directory
sys.argv[1:] = []
from glance.common import wsgi_app
from werkzeug.serving import make_server

make_server("127.0.0.1", 0, wsgi_app.init_app(), threaded=True, fd=3).serve_forever()
