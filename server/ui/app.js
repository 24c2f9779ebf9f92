document.body.textContent = "Quorate";
