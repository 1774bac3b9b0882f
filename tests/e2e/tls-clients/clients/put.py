"""Posts a write with the strict verification of Python 3.13. The arguments are CA_FILE TOKEN BODY URL."""

import ssl
import sys
from urllib.request import Request, urlopen

ca_file, token, body, url = sys.argv[1:]
context = ssl.create_default_context(cafile=ca_file)
context.verify_flags |= ssl.VERIFY_X509_STRICT
headers = {"authorization": f"Bearer {token}", "content-type": "application/json"}
print(urlopen(Request(f"{url}/write", body.encode(), headers), context=context).read().decode())
