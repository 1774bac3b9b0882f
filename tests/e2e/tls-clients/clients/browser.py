"""Opens the console in Chromium, and posts a write from that page. The arguments are CA_FILE TOKEN BODY URL."""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from selenium import webdriver
from selenium.webdriver.chrome.service import Service

ca_file, token, body, url = sys.argv[1:]
os.environ["HOME"] = tempfile.mkdtemp(dir=Path.home())
database = Path.home() / ".pki/nssdb"
database.mkdir(parents=True)
certutil = ["certutil", "-d", f"sql:{database}"]
subprocess.run([*certutil, "-N", "--empty-password"], check=True)
# certutil imports only the first certificate of a file.
for number, ca in enumerate(re.findall(r"-+BEGIN.*?END CERTIFICATE-+\n", Path(ca_file).read_text(), re.DOTALL)):
    subprocess.run([*certutil, "-A", "-a", "-t", "C,,", "-n", f"ca{number}"], input=ca, text=True, check=True)

options = webdriver.ChromeOptions()
# The sandbox does not start as root.
for flag in ["--headless=new", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage"]:
    options.add_argument(flag)
with webdriver.Chrome(service=Service(shutil.which("chromedriver")), options=options) as driver:
    driver.get(url)
    if refusal := re.search(r"ERR_CERT_\w+", driver.page_source):
        sys.exit(refusal[0])
    headers = {"authorization": f"Bearer {token}", "content-type": "application/json"}
    script = "return fetch('/write', arguments[0]).then(response => response.text())"
    print(driver.execute_script(script, {"method": "POST", "headers": headers, "body": body}))
